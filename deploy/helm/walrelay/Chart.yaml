apiVersion: v2
name: walrelay
description: Publishes PostgreSQL outbox tables to Kafka
type: application
version: 0.18.0
appVersion: 0.18.0-dev
kubeVersion: ">=1.27.0-0"
