apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaConnector
metadata:
  name: loans
spec:
  class: io.debezium.connector.postgresql.PostgresConnector
  config:
    plugin.name: pgoutput
    topic.prefix: library
    table.include.list: public.loans
    transforms: route
    transforms.route.type: io.debezium.transforms.outbox.EventRouter
    transforms.route.table.field.event.key: copies
    transforms.route.table.field.event.payload: body
    transforms.route.table.fields.additional.placement: opens:envelope, lent3:envelope
    time.precision.mode: adaptive_time_microseconds
    key.converter: org.apache.kafka.connect.json.JsonConverter
    key.converter.schemas.enable: false
    value.converter: org.apache.kafka.connect.storage.StringConverter
