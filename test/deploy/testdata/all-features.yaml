image: registry.example.com/walrelay:your-tag
imagePullSecrets: [{name: registry}]
replicas: 3
env:
  KAFKA_BROKERS: kafka:9092
  KAFKA_MAX_MESSAGE_BYTES: 2000000
secrets:
  DATABASE_URL: {name: shop, key: url}
  PGPASSWORD: {name: role, key: password}
shards: 2
pipelines:
  orders:
    shards: 4
  billing-eu:
    env:
      OUTBOX_TABLE: '"$(HOME) {{ x }}: #"'
      RELAY_MODE: polling
    secrets:
      DATABASE_URL: {name: billing, key: url}
migration:
  enabled: true
  args: [--notify]
  secrets:
    PIPELINE_BILLING_EU_DATABASE_URL: {name: billing-owner, key: url}
networkPolicy: {enabled: true}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
prometheusRule: {enabled: true, runbookURL: "https://wiki.example.com/runbook", alertLabels: {team: checkout}, labels: {release: prometheus}}
serviceAccountName: relay
podAnnotations: {team: shop}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: dedicated, operator: Exists}]
caBundle: database-ca
sidecars: [{name: proxy, image: registry.example.com/proxy, args: [--port=5432]}]
