# For Prometheus, which must also scrape relays that are not ready.
apiVersion: v1
kind: Service
{{ include "walrelay.metadata" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "walrelay.labels" . }}
  ports:
    - {name: http, port: 8080, targetPort: http}
