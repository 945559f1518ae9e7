package shop;

import static shop.Shop.recordStatus;

import jakarta.persistence.*;
import java.util.Map;
import java.util.Scanner;
import org.hibernate.annotations.ColumnTransformer;
import org.slf4j.LoggerFactory;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.stereotype.Component;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.util.backoff.FixedBackOff;
import tools.jackson.databind.ObjectMapper;

@SpringBootApplication
public class Shop {
    static JdbcClient jdbc;

    Shop(JdbcClient client) {
        jdbc = client;
    }

    static void recordStatus(String orderId, String status) {
        jdbc.sql("insert into handled (order_id, status) values (?, ?)").params(orderId, status).update();
    }

    public static void main(String[] args) {
        var orders = SpringApplication.run(Shop.class, args).getBean(Orders.class);
        System.out.println("service ready");
        for (var input = new Scanner(System.in); input.hasNext(); ) {
            String id = input.next(), status = input.next();
            new Thread(() -> {
                orders.changeStatus(id, status);
                System.out.println("committed " + status);
            }).start();
        }
    }
}

@Entity
@Table(name = "orders")
class Order {
    @Id String id;
    String status;

    void setStatus(String status) {
        this.status = status;
    }
}

{{code 2}}
{{code 3}}
