# The longest name, and labels that YAML would read as other types without their quotes.
fullnameOverride: outbox-relay-of-the-shop-in-the-second-european-region1
podLabels: {cost-center: "0123", audited: "true", "1e3": "null"}
priorityClassName: "1e3"
podSecurityContext: {runAsUser: 1000680000, runAsGroup: null, fsGroup: 0}
topologySpreadConstraints:
  - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}
  - {topologyKey: rack, maxSkew: 2, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {audited: "true"}}}
