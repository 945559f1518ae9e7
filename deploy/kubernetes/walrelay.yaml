# Generated from deploy/helm/example.yaml by "make manifests". See docs/deploy/install.md#kubernetes.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "walrelay"
  labels: {app.kubernetes.io/name: "walrelay"}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: "walrelay"}
  policyTypes: [Ingress, Egress]
  ingress:
    # Metrics and the status page; the kubelet's probes need no rule.
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: "monitoring"}
      ports:
        - {protocol: TCP, port: http}
  egress:
    # DNS, to any address: with NodeLocal DNSCache or EKS Auto Mode the resolver is on the node, not in a pod.
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
        # OpenShift's resolver listens on 5353, and the policy applies to that port, not to its Service's.
        - {protocol: UDP, port: 5353}
        - {protocol: TCP, port: 5353}
    # PostgreSQL and every Kafka broker
    - ports:
        - {protocol: TCP, port: 5432}
        - {protocol: TCP, port: 9093}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "walrelay"
  labels: {app.kubernetes.io/name: "walrelay"}
spec:
  maxUnavailable: 1
  # Allow a node drain during a Kafka outage, when no relay is ready.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: "walrelay"}
---
# For Prometheus, which must also scrape relays that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: "walrelay"
  labels: {app.kubernetes.io/name: "walrelay"}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: "walrelay"}
  ports:
    - {name: http, port: 8080, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "walrelay"
  labels: {app.kubernetes.io/name: "walrelay"}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: "walrelay"}
  strategy:
    # A standby reports ready, so a rollout always leaves a pod that can take over.
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  template:
    metadata:
      labels: {app.kubernetes.io/name: "walrelay"}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      volumes:
        - name: secrets
          projected:
            defaultMode: 0440 # readable through fsGroup
            sources:
              - secret:
                  name: "walrelay"
                  items: [{key: "database-url", path: DATABASE_URL}]
              - secret:
                  name: "walrelay"
                  items: [{key: "kafka-password", path: KAFKA_SASL_PASSWORD}]
        - {name: tmp, emptyDir: {}}
      terminationGracePeriodSeconds: 20
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: "walrelay"}
      containers:
        - name: walrelay
          image: "registry.example.com/walrelay:your-tag"
          resources:
            requests: {cpu: "100m", memory: 64Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secrets, mountPath: /run/secrets/walrelay, readOnly: true}
            - {name: tmp, mountPath: /tmp} # lets "walrelay audit" sort in one pass
          env:
            - {name: DATABASE_URL_FILE, value: "/run/secrets/walrelay/DATABASE_URL"}
            - {name: KAFKA_BROKERS, value: "kafka.kafka.svc:9093"}
            - {name: KAFKA_SASL_MECHANISM, value: "SCRAM-SHA-512"}
            - {name: KAFKA_SASL_PASSWORD_FILE, value: "/run/secrets/walrelay/KAFKA_SASL_PASSWORD"}
            - {name: KAFKA_SASL_USERNAME, value: "walrelay"}
            - {name: KAFKA_TLS, value: "true"}
            - {name: LOG_FORMAT, value: "json"}
            - {name: RELAY_MEMORY_LIMIT, value: "64MiB"}
            - {name: ROUTER_SERVICE, value: "shop"}
          ports:
            - {name: http, containerPort: 8080}
          # During a PostgreSQL or Kafka outage the relay is healthy but not ready, and recovers
          # without a restart. Liveness therefore uses /healthz.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
