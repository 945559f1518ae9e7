# A promtool test of the rules that the chart renders for all-features.yaml in the namespace platform.
rule_files: [rules.yaml]
tests:
  - name: a relay in another namespace lags
    interval: 1m
    input_series:
      - {series: 'outbox_led{namespace="shop",job="shop/relay"}', values: '1+0x10'}
      - {series: 'outbox_lag_seconds{namespace="shop",job="shop/relay"}', values: '100+0x10'}
    promql_expr_test:
      - expr: count without (alertstate) (ALERTS)
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="OutboxLagHigh",namespace="shop",job="shop/relay",severity="warning",team="checkout"}', value: 1}

  - name: no relay has ever run
    interval: 1m
    promql_expr_test:
      - expr: count without (alertstate) (ALERTS)
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="OutboxNobodyLeads",namespace="platform",severity="critical",team="checkout"}', value: 1}
