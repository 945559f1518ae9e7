apiVersion: v2
name: walrelay
description: Publishes PostgreSQL outbox tables to Kafka
type: application
version: 0.1.0
kubeVersion: ">=1.27.0-0"
