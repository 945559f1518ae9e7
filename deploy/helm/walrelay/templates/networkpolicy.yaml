{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "walrelay.metadata" . }}
spec:
  podSelector:
    matchLabels: {{ include "walrelay.labels" . }}
  policyTypes: [Ingress, Egress]
  ingress:
    # Metrics and the status page; the kubelet's probes need no rule.
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ quote .Values.networkPolicy.monitoringNamespace }}}
      ports:
        - {protocol: TCP, port: http}
  egress:
    # DNS, to any address: with NodeLocal DNSCache or EKS Auto Mode the resolver is on the node, not in a pod.
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
    # PostgreSQL and every Kafka broker
    - ports:
        {{- range .Values.networkPolicy.egressPorts }}
        - {protocol: TCP, port: {{ . }}}
        {{- end }}
{{- end }}
