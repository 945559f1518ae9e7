# The image, with its tag or digest. A released chart has the image of its release. The chart in a checkout
# needs one that you have built from the Dockerfile.
image: ""
imagePullSecrets: []

# The name of the objects, and the label app.kubernetes.io/name by which they select the pods. The default is
# the release's name. A parent chart can also set "enabled", which only its own condition reads.
fullnameOverride: ""

# Replicas share the pipelines and shards. Those with nothing to publish are standbys.
replicas: 2

# Variables from docs/reference/configuration.md, for example KAFKA_BROKERS: kafka:9092
env: {}

# Variables to read from existing Secrets. Each key is mounted as a file, which <VARIABLE>_FILE names.
#   DATABASE_URL: {name: walrelay, key: database-url}
#   KAFKA_TLS_CA: {name: kafka-ca, key: ca.crt}
#
# The following are passed as variables instead, so restart the pods after a rotation (kubectl rollout restart):
# - PGHOST, PGPORT, PGDATABASE, PGUSER and PGPASSWORD, which supply what DATABASE_URL omits. They apply to all pipelines.
# - KAFKA_BROKERS and KAFKA_SASL_USERNAME.
# - KAFKA_SASL_PASSWORD, if its user comes from secrets too. A new password would otherwise be sent with the old user.
# Unlike in a file, a final newline is part of such a value, so create those keys with --from-literal.
secrets: {}

# An existing ConfigMap of CA certificates, mounted at /etc/walrelay/ca. Refer to its files with
# sslrootcert in DATABASE_URL, or with KAFKA_TLS_CA_FILE.
caBundle: ""

# Containers, such as a database proxy, that start before the relay and the migration and stop after
# them. They need Kubernetes 1.29. Their default securityContext is the relay's. Give a proxy a
# startupProbe, or the migration can start before the proxy listens.
sidecars: []

# RELAY_SHARDS. To change it later, follow docs/advanced/shards.md.
shards: 1

# Several outboxes. Each inherits env, secrets and shards, and can override them.
#   orders:
#     shards: 4
#     secrets: {DATABASE_URL: {name: orders, key: url}}
pipelines: {}

# How many tables each OUTBOX_TABLES setting is expected to match. It only sizes the default memory.
tenants: 100

# RELAY_MEMORY_LIMIT and the memory request. The container's limit is 1.5 times as much, and at least 64 more,
# because it also counts kernel memory, page cache and the commands that you run with kubectl exec.
# 0 means 64, plus 16 for each further pipeline or shard.
# With OUTBOX_TABLES and 100 tenants it is 189, or 848 if each tenant needs a pipeline of its own
# (RELAY_MODE=wal, exactly-once or keep).
memoryMiB: 0
cpuRequest: 100m

# Must exceed RELAY_SHUTDOWN_TIMEOUT.
terminationGracePeriodSeconds: 20

# Runs "walrelay migrate up" for each pipeline before every install and upgrade. With OUTBOX_TABLES it
# fails only if every tenant does; to fail for any tenant, set args to [--allow-partial=false].
migration:
  enabled: false
  args: []
  # Credentials of the table's owner, by full name: DATABASE_URL or PIPELINE_ORDERS_DATABASE_URL.
  # PGUSER and PGPASSWORD apply only if the URL has no user and no password.
  secrets: {}

# If true, any failing pipeline or shard makes its pod unready, which stops a rolling update.
requireAllPipelines: false

podDisruptionBudget:
  enabled: true

networkPolicy:
  enabled: false
  monitoringNamespace: monitoring
  # PostgreSQL, every Kafka broker, and any schema registry, token endpoint or KDC. The DNS ports 53 and 5353 are always allowed.
  # To obtain AWS credentials, an IAM role for a service account needs 443, and EKS Pod Identity needs 80.
  egressPorts: [5432, 9092, 9093]

# The next two need the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# The alerts cover every relay that Prometheus scrapes, so enable them in only one release.
prometheusRule:
  enabled: false
  # Labels of the PrometheusRule object, by which a Prometheus selects it.
  labels: {}
  # Labels to add to every alert, for routing in Alertmanager, such as team: shop. They cannot replace severity.
  alertLabels: {}
  # Where your copy of docs/operate/runbook.md is served, for the alerts' runbook annotation.
  runbookURL: ""

# An existing account, for example with an IAM role for RDS or MSK.
serviceAccountName: ""
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}

# The next three also apply to the migration's pod.
podLabels: {}
priorityClassName: ""

# Fields that replace or extend these defaults: runAsNonRoot, the seccompProfile RuntimeDefault, and 65532 as
# runAsUser, runAsGroup and fsGroup. Remove fsGroup only if the cluster assigns one, or the secrets are unreadable.
# "" or null removes a field. Prefer "": Helm can lose a null with --reuse-values or in a parent chart's values.yaml.
podSecurityContext: {}

# These replace the default, which prefers different nodes. A constraint without a labelSelector selects the relay's pods.
topologySpreadConstraints: []
