package shop;

import org.springframework.context.annotation.Profile;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.stereotype.Component;

record StatusChanged(String status) {}

// The other listeners that the page describes.
@Component
@Profile("pitfalls")
class Pitfalls {
    static final String JSON = "value.deserializer=org.springframework.kafka.support.serializer.{{span "JacksonJsonDeserializer"}}";

    @KafkaListener(topics = "shop.order", groupId = "billing-number")
    void number({{span "@Header("}} id) {
        System.out.println("as a number: " + id);
    }

    @KafkaListener(topics = "shop.order", groupId = "billing-untyped", properties = JSON)
    void untyped(StatusChanged event) {
        System.out.println("without a type: " + event);
    }

    @KafkaListener(topics = "shop.order", groupId = "billing-default", properties = {JSON, "{{span "spring.json.value.default.type"}}=shop.StatusChanged"})
    void defaultType(StatusChanged event) {
        System.out.println("with a default type: " + event);
    }

    @KafkaListener(topics = "shop.order-typed", groupId = "billing-mapped", properties = {JSON, "{{span "spring.json.type.mapping"}}"})
    void mapped(StatusChanged event) {
        System.out.println("with the header: " + event);
    }
}
