# A local stack for evaluation and development:
#
#   docker compose -f deploy/compose.yaml up --build
#
# Status page: http://localhost:8080, Grafana: http://localhost:3000, Prometheus: http://localhost:9090.
# Database: postgres://postgres:outbox@localhost:5432/shop, broker: localhost:9092.
# Ports are bound to localhost and the passwords are in this file. Do not use it in production.
name: walrelay

services:
  postgres:
    image: postgres:18
    command: [postgres, -c, wal_level=logical, -c, max_slot_wal_keep_size=12GB]
    environment:
      POSTGRES_PASSWORD: outbox
      POSTGRES_DB: shop
    ports: ["127.0.0.1:5432:5432"]
    healthcheck:
      # Check over TCP: during initialisation the server listens only on its Unix socket.
      test: [CMD, pg_isready, -h, localhost, -U, postgres, -d, shop]
      interval: 1s
      retries: 60

  kafka:
    image: apache/kafka:4.1.0
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      # Containers connect to kafka:29092, programs on the host to localhost:9092.
      KAFKA_LISTENERS: INTERNAL://:29092,HOST://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka:29092,HOST://localhost:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:PLAINTEXT,HOST:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
      # Single broker.
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: "0"
    ports: ["127.0.0.1:9092:9092"]

  migrate:
    build: &image
      context: ..
    command: [migrate, up]
    environment: &database
      DATABASE_URL: postgres://postgres:outbox@postgres:5432/shop
    healthcheck:
      disable: true
    depends_on:
      postgres:
        condition: service_healthy

  relay:
    build: *image
    environment:
      <<: *database
      KAFKA_BROKERS: kafka:29092
      ROUTER_SERVICE: shop
      ROUTER_TOPIC: "{service}.{aggregate}"
      RELAY_MEMORY_LIMIT: 64MiB
    mem_limit: 128m
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 15s # RELAY_SHUTDOWN_TIMEOUT is 10 s
    restart: on-failure
    ports: ["127.0.0.1:8080:8080"]
    depends_on:
      migrate:
        condition: service_completed_successfully

  prometheus:
    image: prom/prometheus:v3.5.0
    command: [--config.file=/etc/prometheus/prometheus.yaml]
    volumes: ["./prometheus:/etc/prometheus:ro"]
    ports: ["127.0.0.1:9090:9090"]

  grafana:
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Admin
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/walrelay/walrelay.json
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/walrelay.json:/etc/walrelay/walrelay.json:ro
    ports: ["127.0.0.1:3000:3000"]
