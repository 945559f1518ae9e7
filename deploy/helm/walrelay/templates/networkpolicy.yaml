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
        # OpenShift's resolver listens on 5353, and the policy applies to that port, not to its Service's.
        - {protocol: UDP, port: 5353}
        - {protocol: TCP, port: 5353}
    # PostgreSQL and every Kafka broker
    - ports:
        {{- range .Values.networkPolicy.egressPorts }}
        - {protocol: TCP, port: {{ . }}}
        {{- end }}
{{- end }}
