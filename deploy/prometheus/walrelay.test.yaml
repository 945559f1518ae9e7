# promtool test rules deploy/prometheus/walrelay.test.yaml
rule_files: [walrelay.rules.yaml]
evaluation_interval: 1m
tests:
  - name: a healthy relay raises no alert
    interval: 1m
    input_series:
      - {series: 'outbox_lag_seconds{job="shop"}', values: '0.2+0x30'}
      - {series: 'outbox_pending{job="shop"}', values: '12 3 0+0x30'}
      - {series: 'outbox_led{job="shop",instance="a"}', values: '1+0x30'}
      - {series: 'outbox_led{job="shop",instance="b"}', values: '1+0x30'}
      - {series: 'outbox_set_aside{job="shop",reason="poison"}', values: '0+0x30'}
      - {series: 'outbox_set_aside{job="shop",reason="paused"}', values: '40+0x30'}
      - {series: 'outbox_publish_errors_total{job="shop",reason="unreachable"}', values: '2+0x30'}
      - {series: 'walrelay_slot_retained_bytes{job="shop"}', values: '16777216+0x30'}
      - {series: 'walrelay_slot_over_limit{job="shop"}', values: '0+0x30'}
      - {series: 'walrelay_slot_wal_status{job="shop",status="lost"}', values: '0+0x30'}
      - {series: 'outbox_worker_tick_duration_seconds_bucket{job="shop",le="0.25"}', values: '0+60x30'}
      - {series: 'outbox_worker_tick_duration_seconds_bucket{job="shop",le="+Inf"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 30m, alertname: OutboxEventsWait}
      - {eval_time: 30m, alertname: OutboxSlotFillsDisk}
      - {eval_time: 30m, alertname: OutboxEventsSetAside}
      - {eval_time: 30m, alertname: OutboxNobodyLeads}
      - {eval_time: 30m, alertname: OutboxPendingHigh}
      - {eval_time: 30m, alertname: OutboxLagHigh}
      - {eval_time: 30m, alertname: OutboxPublishErrors}
      - {eval_time: 30m, alertname: OutboxTickSlow}

  - name: the only relay is replaced during an outage, which then ends
    interval: 1m
    input_series:
      - {series: 'outbox_lag_seconds{job="shop",instance="a"}', values: '600+60x5 stale'}
      - {series: 'outbox_lag_seconds{job="shop",instance="b"}', values: '_x7 1020 0'}
    promql_expr_test:
      - expr: count(ALERTS{alertname=~"OutboxEventsWait|OutboxLagHigh",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{value: 2}]
      - expr: count(ALERTS{alertname=~"OutboxEventsWait|OutboxLagHigh",alertstate="firing"})
        eval_time: 7m
        exp_samples: [{value: 2}]
      - expr: count(ALERTS{alertname=~"OutboxEventsWait|OutboxLagHigh"})
        eval_time: 8m

  - name: Kafka rejects every record
    interval: 1m
    input_series:
      - {series: 'outbox_lag_seconds{job="shop"}', values: '0 0 0+60x30'}
      - {series: 'outbox_pending{job="shop"}', values: '0 0 0+500x30'}
      - {series: 'outbox_publish_errors_total{job="shop",reason="NOT_ENOUGH_REPLICAS"}', values: '_ _ 1+60x30'}
      - {series: 'outbox_led{job="shop"}', values: '1+0x30'}
      - {series: 'outbox_worker_tick_duration_seconds_bucket{job="shop",le="1"}', values: '5+0x30'}
      - {series: 'outbox_worker_tick_duration_seconds_bucket{job="shop",le="60"}', values: '5+3x30'}
      - {series: 'outbox_worker_tick_duration_seconds_bucket{job="shop",le="+Inf"}', values: '5+6x30'}
    alert_rule_test:
      - {eval_time: 4m, alertname: OutboxEventsWait}
      - eval_time: 12m
        alertname: OutboxEventsWait
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: Events of shop have been pending for 10m 0s
              description: 'Delivery has stalled or cannot keep up. For the cause, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxeventswait
      - eval_time: 12m
        alertname: OutboxPendingHigh
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: 5000 rows of shop are pending
              description: 'To see whether the backlog is shrinking, run: walrelay status --watch'
              runbook: docs/operate/runbook.md#outboxpendinghigh
      - eval_time: 6m
        alertname: OutboxLagHigh
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: The oldest event of shop has been pending for 4m 0s
              description: 'For the cause, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxlaghigh
      - eval_time: 12m
        alertname: OutboxPublishErrors
        exp_alerts:
          - exp_labels: {job: shop, reason: NOT_ENOUGH_REPLICAS, severity: warning}
            exp_annotations:
              summary: 'Publishing for shop fails: NOT_ENOUGH_REPLICAS'
              description: 'For the full error, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxpublisherrors
      - eval_time: 12m
        alertname: OutboxTickSlow
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: The p95 batch cycle of shop takes 1m 0s
              description: 'For the latency of each stage, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxtickslow

  - name: the slot is over its limit, lost, or growing quickly
    interval: 1m
    input_series:
      - {series: 'walrelay_slot_over_limit{job="limited"}', values: '0 0 1+0x60'}
      - {series: 'walrelay_slot_retained_bytes{job="growing"}', values: '6e9+5e8x60'}
      - {series: 'walrelay_slot_retained_bytes{job="small"}', values: '1e6+1e6x60'}
      - {series: 'walrelay_slot_wal_status{job="gone",status="lost"}', values: '1+0x60'}
    alert_rule_test:
      - eval_time: 40m
        alertname: OutboxSlotFillsDisk
        exp_alerts:
          - exp_labels: {job: limited, severity: critical}
            exp_annotations:
              summary: The replication slot of limited retains too much WAL
              description: 'For the cause and the remaining headroom, run: walrelay status. The last resort is walrelay slot drop, which can lose events.'
              runbook: docs/operate/runbook.md#outboxslotfillsdisk
          - exp_labels: {job: growing, severity: critical}
            exp_annotations:
              summary: The replication slot of growing retains too much WAL
              description: 'For the cause and the remaining headroom, run: walrelay status. The last resort is walrelay slot drop, which can lose events.'
              runbook: docs/operate/runbook.md#outboxslotfillsdisk
          - exp_labels: {job: gone, severity: critical}
            exp_annotations:
              summary: The replication slot of gone retains too much WAL
              description: 'For the cause and the remaining headroom, run: walrelay status. The last resort is walrelay slot drop, which can lose events.'
              runbook: docs/operate/runbook.md#outboxslotfillsdisk

  - name: two replicas report the same dead letters
    interval: 1m
    input_series:
      - {series: 'outbox_set_aside{job="shop",instance="a",reason="poison"}', values: '0 2+0x10'}
      - {series: 'outbox_set_aside{job="shop",instance="b",reason="poison"}', values: '0 2+0x10'}
      - {series: 'outbox_set_aside{job="shop",instance="a",reason="behind"}', values: '0 5+0x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: OutboxEventsSetAside
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: '7 events of shop are dead-lettered or blocked'
              description: 'For the causes, run: walrelay dead-letter list. After fixing them: walrelay dead-letter retry'
              runbook: docs/operate/runbook.md#outboxeventssetaside

  - name: there is a standby but no leader
    interval: 1m
    input_series:
      - {series: 'outbox_led{job="shop"}', values: '1 1 0+0x10'}
    alert_rule_test:
      - {eval_time: 3m, alertname: OutboxNobodyLeads}
      - eval_time: 6m
        alertname: OutboxNobodyLeads
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: No relay publishes the outbox of shop
              description: 'No relay is running, none can reach PostgreSQL, or all wait because of their settings. For the cause, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxnobodyleads

  - name: no relay runs at all
    interval: 1m
    input_series:
      - {series: 'up{job="shop"}', values: '0+0x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: OutboxNobodyLeads
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No relay publishes the outbox
              description: 'No relay is running, none can reach PostgreSQL, or all wait because of their settings. For the cause, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxnobodyleads

  - name: the relays of one of two tables have disappeared
    interval: 1m
    input_series:
      - {series: 'outbox_led{job="shop"}', values: '1 1 1 stale'}
      - {series: 'outbox_led{job="billing"}', values: '1+0x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: OutboxNobodyLeads
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: No relay publishes the outbox of shop
              description: 'No relay is running, none can reach PostgreSQL, or all wait because of their settings. For the cause, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxnobodyleads

  - name: a WAL gap alerts from the first scrape and expires
    interval: 1m
    input_series:
      - {series: 'walrelay_wal_gap_timestamp_seconds{job="incomplete",recovery="incomplete"}', values: '0+0x1500'}
      - {series: 'walrelay_wal_gap_timestamp_seconds{job="table",recovery="table"}', values: '0+0x1500'}
    alert_rule_test:
      - {eval_time: 25h, alertname: OutboxWALGap}
      - eval_time: 1m
        alertname: OutboxWALGap
        exp_alerts:
          - exp_labels: {job: incomplete, severity: critical}
            exp_annotations:
              summary: 'Events of incomplete may be missing: part of the WAL was not delivered'
              description: 'Cause and LSN range: walrelay status'
              runbook: docs/operate/runbook.md#outboxwalgap
          - exp_labels: {job: table, severity: warning}
            exp_annotations:
              summary: 'Part of the WAL of table was not delivered; pending rows are published from the table'
              description: 'Cause and LSN range: walrelay status'
              runbook: docs/operate/runbook.md#outboxwalgap

  - name: a dropped table alerts for an hour
    interval: 1m
    input_series:
      - {series: 'walrelay_tables_dropped_total{job="shop",table="state"}', values: '0+0x70'}
      - {series: 'walrelay_tables_dropped_total{job="shop",table="dead_letter"}', values: '0 0 1+0x70'}
    alert_rule_test:
      - {eval_time: 65m, alertname: OutboxTableDropped}
      - eval_time: 8m
        alertname: OutboxTableDropped
        exp_alerts:
          - exp_labels: {job: shop, table: dead_letter, severity: critical}
            exp_annotations:
              summary: The dead_letter table of shop was dropped
              description: 'Dead letters or pauses may be lost. Read the log, then run: walrelay status'
              runbook: docs/operate/runbook.md#outboxtabledropped

  - name: a healthy pipeline does not hide a failed one
    interval: 1m
    input_series:
      - {series: 'outbox_led{job="shop",pipeline="orders"}', values: '1+0x10'}
      - {series: 'outbox_led{job="shop",pipeline="billing"}', values: '0+0x10'}
      - {series: 'walrelay_pipeline_failed{job="shop",pipeline="orders"}', values: '0+0x10'}
      - {series: 'walrelay_pipeline_failed{job="shop",pipeline="billing"}', values: '1+0x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: OutboxPipelineFailed
        exp_alerts:
          - exp_labels: {job: shop, pipeline: billing, severity: critical}
            exp_annotations:
              summary: Pipeline shop/billing keeps failing
              description: 'For the error, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxpipelinefailed
      - eval_time: 8m
        alertname: OutboxNobodyLeads
        exp_alerts:
          - exp_labels: {job: shop, pipeline: billing, severity: critical}
            exp_annotations:
              summary: No relay publishes the outbox of shop/billing
              description: 'No relay is running, none can reach PostgreSQL, or all wait because of their settings. For the cause, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxnobodyleads

  - name: a shard without a leader alerts, but a dropped tenant or a removed shard does not
    interval: 1m
    input_series:
      - {series: 'outbox_led{job="shop",shard="1"}', values: '1+0x10'}
      - {series: 'outbox_led{job="shop",shard="2"}', values: '0+0x10'}
      - {series: 'outbox_led{job="shop",shard="3"}', values: '1 stale'}
      - {series: 'outbox_led{job="tenants",pipeline="a.outbox"}', values: '1 stale'}
      - {series: 'walrelay_pipeline_failed{job="tenants",pipeline="OUTBOX_TABLES"}', values: '0+0x10'}
      - {series: 'outbox_led{job="down",pipeline="a.outbox"}', values: '1 stale'}
    alert_rule_test:
      - eval_time: 8m
        alertname: OutboxNobodyLeads
        exp_alerts:
          - exp_labels: {job: shop, shard: '2', severity: critical}
            exp_annotations:
              summary: No relay publishes the outbox of shop shard 2
              description: 'No relay is running, none can reach PostgreSQL, or all wait because of their settings. For the cause, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxnobodyleads
          - exp_labels: {job: down, severity: critical}
            exp_annotations:
              summary: No relay publishes the outbox of down
              description: 'No relay is running, none can reach PostgreSQL, or all wait because of their settings. For the cause, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxnobodyleads

  - name: a lasting partition outage alerts, but a broker restart does not
    interval: 1m
    input_series:
      - {series: 'walrelay_topics_unavailable{job="shop"}', values: '1+0x10'}
      - {series: 'walrelay_topics_unavailable{job="brief"}', values: '0+0x5 1 1 0'}
    alert_rule_test:
      - eval_time: 7m
        alertname: OutboxTopicUnavailable
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: Events of shop wait for an unavailable Kafka partition
              description: 'For the waiting events, run: walrelay dead-letter list'
              runbook: docs/operate/runbook.md#outboxtopicunavailable

  - name: OutboxPollingMissesRows fires for the affected job only, and resolves
    interval: 1m
    input_series:
      - {series: 'walrelay_fallback_misses_rows{job="shop"}', values: '0+0x5 1+0x14 0+0x10'}
      - {series: 'walrelay_fallback_misses_rows{job="healthy"}', values: '0+0x30'}
    alert_rule_test:
      - eval_time: 7m
        alertname: OutboxPollingMissesRows
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: Rows of shop are deleted before a poll reads them
              description: 'For the reason why the relay cannot stream, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxpollingmissesrows
      - {eval_time: 25m, alertname: OutboxPollingMissesRows}

  - name: OutboxKafkaLostRecords fires for the affected job only, and resolves
    interval: 1m
    input_series:
      - {series: 'walrelay_sink_data_loss_total{job="shop"}', values: '0+0x5 1+0x200'}
      - {series: 'walrelay_sink_data_loss_total{job="restarted"}', values: '3+0x5 0+0x200'}
    alert_rule_test:
      - eval_time: 10m
        alertname: OutboxKafkaLostRecords
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: Kafka lost acknowledged events of shop
              description: 'The log names the partition. To find the events, run: walrelay audit'
              runbook: docs/operate/runbook.md#outboxkafkalostrecords
      - {eval_time: 90m, alertname: OutboxKafkaLostRecords}

  - name: OutboxRecordsWaitForTopic fires for the affected job only, and resolves
    interval: 1m
    input_series:
      - {series: 'walrelay_sink_records_waiting{job="shop",topic="a"}', values: '3+0x10 0+0x10'}
      - {series: 'walrelay_sink_records_waiting{job="brief",topic="a"}', values: '0+0x5 3 3 0+0x10'}
    alert_rule_test:
      - eval_time: 7m
        alertname: OutboxRecordsWaitForTopic
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: Events of shop wait for a missing or unauthorized topic
              description: 'For the topic and the cause, read the log and run: walrelay status'
              runbook: docs/operate/runbook.md#outboxrecordswaitfortopic
      - {eval_time: 15m, alertname: OutboxRecordsWaitForTopic}

  - name: OutboxFallbackToPolling fires for the affected job only, and resolves
    interval: 1m
    input_series:
      - {series: 'walrelay_fallback{job="shop",instance="a"}', values: '1+0x40 0+0x10'}
      - {series: 'walrelay_fallback{job="shop",instance="b"}', values: '0+0x50'}
      - {series: 'walrelay_fallback{job="brief"}', values: '0+0x20 1+0x20 0+0x10'}
    alert_rule_test:
      - eval_time: 35m
        alertname: OutboxFallbackToPolling
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: The relay of shop cannot stream and has been polling for 30 minutes
              description: 'For the cause and the fix, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxfallbacktopolling
      - {eval_time: 47m, alertname: OutboxFallbackToPolling}

  - name: OutboxFallbackToPolling does not begin to fire after the fallback has ended
    interval: 1m
    input_series:
      - {series: 'walrelay_fallback{job="shop"}', values: '1+0x27 0+0x10'}
      - {series: 'walrelay_fallback{job="last-minute",pipeline="a"}', values: '1+0x29 0+0x10'}
    alert_rule_test:
      - {eval_time: 30m, alertname: OutboxFallbackToPolling}
      - {eval_time: 31m, alertname: OutboxFallbackToPolling}
      - {eval_time: 33m, alertname: OutboxFallbackToPolling}

  - name: OutboxFallbackToPolling outlasts the attempts to stream
    interval: 1m
    input_series:
      - {series: 'walrelay_fallback{job="shop"}', values: '1+0x9 0 1+0x9 0 0 0 1+0x9 0 0'}
    alert_rule_test:
      - eval_time: 35m
        alertname: OutboxFallbackToPolling
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: The relay of shop cannot stream and has been polling for 30 minutes
              description: 'For the cause and the fix, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxfallbacktopolling

  - name: OutboxPauseForgotten fires for the affected job only, and resolves
    interval: 1m
    input_series:
      - {series: 'walrelay_paused{job="shop"}', values: '1+0x30 0+0x60'}
      - {series: 'walrelay_topics_paused{job="shop"}', values: '0+0x20 2+0x50 0+0x20'}
      - {series: 'walrelay_paused{job="brief"}', values: '0+0x40 1+0x30 0+0x20'}
      - {series: 'walrelay_topics_paused{job="brief"}', values: '0+0x90'}
    alert_rule_test:
      - eval_time: 65m
        alertname: OutboxPauseForgotten
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: The relay of shop, or one of its topics, has been paused for an hour
              description: 'For what is paused, run: walrelay status'
              runbook: docs/operate/runbook.md#outboxpauseforgotten
      - {eval_time: 80m, alertname: OutboxPauseForgotten}

  - name: OutboxClustersDiffer fires for the affected job only, and resolves
    interval: 1m
    input_series:
      - {series: 'walrelay_cluster_differs{job="shop"}', values: '1+0x10 0+0x10'}
      - {series: 'walrelay_cluster_differs{job="brief"}', values: '0+0x4 1 1 1 0+0x12'}
    alert_rule_test:
      - eval_time: 7m
        alertname: OutboxClustersDiffer
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: The relays of shop have different Kafka clusters
              description: 'A relay waits because the leader has another cluster, so it cannot take over. For both cluster ids, run on that relay: walrelay status'
              runbook: docs/operate/runbook.md#outboxclustersdiffer
      - {eval_time: 15m, alertname: OutboxClustersDiffer}

  - name: OutboxTopicAtRisk fires for the affected job only, and resolves
    interval: 1m
    input_series:
      - {series: 'walrelay_sink_topics_at_risk{job="shop"}', values: '1+0x20 0+0x10'}
      - {series: 'walrelay_sink_topics_at_risk{job="safe"}', values: '0+0x30'}
    alert_rule_test:
      - eval_time: 18m
        alertname: OutboxTopicAtRisk
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: A topic of shop has a risky configuration
              description: 'The log names the topic. For the fix, run: walrelay doctor'
              runbook: docs/operate/runbook.md#outboxtopicatrisk
      - {eval_time: 25m, alertname: OutboxTopicAtRisk}

  - name: OutboxPartitionsRunOut fires for the affected job only, and resolves
    interval: 1m
    input_series:
      - {series: 'walrelay_retention_partitions_ahead{job="shop"}', values: '6+0x70 14+0x20'}
      - {series: 'walrelay_retention_partitions_ahead{job="safe"}', values: '14+0x90'}
    alert_rule_test:
      - eval_time: 65m
        alertname: OutboxPartitionsRunOut
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: The outbox of shop has daily partitions for less than a week
              description: 'For the cause, read the log and run: walrelay doctor'
              runbook: docs/operate/runbook.md#outboxpartitionsrunout
      - {eval_time: 80m, alertname: OutboxPartitionsRunOut}

  - name: no alert outlasts or follows a short Kafka outage
    interval: 15s
    input_series:
      - {series: 'outbox_led{job="shop"}', values: '1x60'}
      - {series: 'outbox_publish_errors_total{job="shop",reason="unreachable"}', values: '0x20 90 180x38'}
      - {series: 'outbox_worker_tick_duration_seconds_bucket{job="shop",le="1"}', values: '0x60'}
      - {series: 'outbox_worker_tick_duration_seconds_bucket{job="shop",le="60"}', values: '0x20 1 3x38'}
      - {series: 'outbox_worker_tick_duration_seconds_bucket{job="shop",le="+Inf"}', values: '0x20 1 3x38'}
      - {series: 'walrelay_pipeline_failed{job="shop"}', values: '0x20 1x6 0x32'}
    promql_expr_test:
      - {eval_time: 15m, expr: 'count_over_time(ALERTS{alertstate="firing"}[15m])', exp_samples: []}

  - name: a lagging slot is critical only if the table cannot show the backlog, and silent if it shows the delay
    interval: 1m
    input_series:
      - {series: 'walrelay_slot_lag_seconds{job="keep"}', values: '0+60x10'}
      - {series: 'walrelay_slot_lag_seconds{job="empty"}', values: '0+60x10'}
      - {series: 'outbox_lag_seconds{job="empty"}', values: '0x10'}
      - {series: 'walrelay_slot_lag_seconds{job="pending"}', values: '0+60x10'}
      - {series: 'outbox_lag_seconds{job="pending"}', values: '0+60x10'}
    promql_expr_test:
      - eval_time: 10m
        expr: count by (job, severity) (ALERTS{alertname="OutboxSlotLagging",alertstate="firing"})
        exp_samples:
          - {labels: '{job="keep",severity="critical"}', value: 1}
          - {labels: '{job="keep",severity="warning"}', value: 1}
          - {labels: '{job="empty",severity="warning"}', value: 1}

  - name: a replica that disappears from service discovery is lost, but that of a rolling update is not
    interval: 1m
    input_series:
      - {series: 'walrelay_build_info{job="shop",instance="a"}', values: '1x90'}
      - {series: 'walrelay_build_info{job="shop",instance="b"}', values: '1x60 stale'}
      - {series: 'walrelay_build_info{job="rolled",instance="old"}', values: '1x60 stale'}
      - {series: 'walrelay_build_info{job="rolled",instance="new"}', values: '_x55 1x35'}
      - {series: 'up{job="unrelated"}', values: '0x90'}
    promql_expr_test:
      - eval_time: 80m
        expr: count by (job) (ALERTS{alertname="OutboxReplicaLost"})
        exp_samples: [{labels: '{job="shop"}', value: 1}]

  - name: what a standby saw of the topics as the leader raises no alert
    interval: 1m
    input_series:
      - {series: 'outbox_led{job="shop",instance="a"}', values: '1x20'}
      - {series: 'walrelay_standby{job="shop",instance="a"}', values: '1x20'}
      - {series: 'walrelay_topics_unavailable{job="shop",instance="a"}', values: '1x20'}
      - {series: 'walrelay_sink_topics_at_risk{job="shop",instance="a",reason="partitions_changed"}', values: '1x20'}
    promql_expr_test:
      - {eval_time: 20m, expr: ALERTS, exp_samples: []}

  - name: ignored rows raise an alert only while nothing is published, which lasts between the samples of a pooled table
    interval: 1m
    input_series:
      - {series: 'walrelay_rows_ignored_total{job="pooled"}', values: '0x4 9x10 18x10 27x10 36x30'}
      - {series: 'outbox_published_total{job="pooled"}', values: '7x70'}
      - {series: 'walrelay_rows_ignored_total{job="fixed"}', values: '0+1x10 10x60'}
      - {series: 'outbox_published_total{job="fixed"}', values: '0x11 10x60'}
      - {series: 'walrelay_rows_ignored_total{job="mixed"}', values: '0+5x70'}
      - {series: 'outbox_published_total{job="mixed"}', values: '0+5x70'}
    promql_expr_test:
      - eval_time: 70m
        expr: sum by (job) (count_over_time(ALERTS{alertname="OutboxRowsIgnored",alertstate="firing"}[70m]))
        exp_samples:
          - {labels: '{job="pooled"}', value: 47} # every minute from the 6th to the 52nd
          - {labels: '{job="fixed"}', value: 10}

  - name: postgres_exporter shows a slot of ours that nobody reads and that retains much WAL
    interval: 1m
    input_series:
      - {series: 'pg_replication_slots_active{job="pg",database="shop",slot_name="walrelay_1of2"}', values: '0x10 1x5'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{job="pg",database="shop",slot_name="walrelay_1of2"}', values: '2000000000x16'}
      - {series: 'pg_replication_slots_active{job="pg",database="shop",slot_name="walrelay_2of2"}', values: '0x16'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{job="pg",database="shop",slot_name="walrelay_2of2"}', values: '1000000x16'}
      - {series: 'pg_replication_slots_active{job="pg",database="shop",slot_name="other"}', values: '0x16'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{job="pg",database="shop",slot_name="other"}', values: '2000000000x16'}
    promql_expr_test:
      - eval_time: 16m
        expr: sum by (slot_name) (count_over_time(ALERTS{alertname="OutboxSlotUnattended",alertstate="firing"}[16m]))
        exp_samples:
          - {labels: '{slot_name="walrelay_1of2"}', value: 6} # from the 5th minute until a relay reads it again

  - name: a slot on a standby raises the alert unless it follows the primary's
    interval: 1m
    input_series:
      - {series: 'pg_replication_is_replica{job="pg",instance="standby"}', values: '1x6'}
      - {series: 'pg_replication_is_replica{job="pg",instance="primary"}', values: '0x6'}
      - {series: 'pg_replication_slots_active{job="pg",instance="standby",database="shop",slot_name="walrelay_leftover"}', values: '0x6'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{job="pg",instance="standby",database="shop",slot_name="walrelay_leftover"}', values: '2000000000x6'}
      - {series: 'pg_replication_slots_active{job="pg",instance="primary",database="shop",slot_name="walrelay_leftover"}', values: '1x6'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{job="pg",instance="primary",database="shop",slot_name="walrelay_leftover"}', values: '1000000x6'}
      - {series: 'pg_replication_slots_active{job="pg",instance="standby",database="shop",slot_name="walrelay_copy"}', values: '0x6'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{job="pg",instance="standby",database="shop",slot_name="walrelay_copy"}', values: '2100000000x6'}
      - {series: 'pg_replication_slots_active{job="pg",instance="primary",database="shop",slot_name="walrelay_copy"}', values: '1x6'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{job="pg",instance="primary",database="shop",slot_name="walrelay_copy"}', values: '2000000000x6'}
      - {series: 'pg_replication_slots_active{job="pg",instance="standby",database="shop",slot_name="walrelay_only_here"}', values: '0x6'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{job="pg",instance="standby",database="shop",slot_name="walrelay_only_here"}', values: '2000000000x6'}
      - {series: 'pg_replication_slots_active{job="pg",instance="standby",database="shop",slot_name="walrelay_stopped"}', values: '0x6'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{job="pg",instance="standby",database="shop",slot_name="walrelay_stopped"}', values: '2000000000x6'}
      - {series: 'pg_replication_slots_active{job="pg",instance="primary",database="shop",slot_name="walrelay_stopped"}', values: '0x6'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{job="pg",instance="primary",database="shop",slot_name="walrelay_stopped"}', values: '2000000000x6'}
    promql_expr_test:
      - eval_time: 6m
        expr: sum by (instance, slot_name) (ALERTS{alertname="OutboxSlotUnattended",alertstate="firing"})
        exp_samples:
          - {labels: '{instance="standby",slot_name="walrelay_leftover"}', value: 1}
          - {labels: '{instance="standby",slot_name="walrelay_only_here"}', value: 1}
          - {labels: '{instance="primary",slot_name="walrelay_stopped"}', value: 1}

  - name: healthy consumers raise no alert, nor does one of their replicas that is down
    interval: 1m
    input_series:
      - {series: 'outbox_led{job="shop"}', values: '1x30'}
      - {series: 'walrelay_build_info{job="shop"}', values: '1x30'}
      - {series: 'up{job="app",instance="a"}', values: '1x30'}
      - {series: 'up{job="app",instance="b"}', values: '1x4 0x25'}
      - {series: 'walrelay_inbox_ready{job="app",instance="a",consumer="billing"}', values: '0 1x9 0 0 1x17'}
      - {series: 'walrelay_inbox_ready{job="app",instance="b",consumer="billing"}', values: '1x4 stale'}
      - {series: 'walrelay_inbox_oldest_dead_letter_seconds{job="app",instance="a",consumer="billing"}', values: '0+60x4 0x25'}
      - {series: 'walrelay_inbox_records_skipped_total{job="app",instance="a",consumer="billing",reason="deleted"}', values: '0x30'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",instance="a",consumer="billing",result="refused"}', values: '0x30'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",instance="a",consumer="billing",result="rewound"}', values: '0x9 3x20'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",instance="a",consumer="billing",result="unchecked"}', values: '3x30'}
    promql_expr_test:
      - {eval_time: 30m, expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])'}

  - name: failing relays raise no alert of a consumer
    interval: 1m
    input_series:
      - {series: 'outbox_led{job="shop"}', values: '1x9 stale'}
      - {series: 'outbox_set_aside{job="shop",reason="poison"}', values: '1x9 stale'}
      - {series: 'up{job="shop"}', values: '1x9 0x20'}
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[30m]))
        exp_samples:
          - {labels: '{alertname="OutboxEventsSetAside"}', value: 1}
          - {labels: '{alertname="OutboxNobodyLeads"}', value: 1}

  - name: a failed event waits during a restart of both replicas, and is then handled
    interval: 1m
    input_series:
      - {series: 'walrelay_inbox_oldest_dead_letter_seconds{job="app",instance="a",consumer="billing"}', values: '0+60x9 stale 660 720 0x5'}
      - {series: 'walrelay_inbox_oldest_dead_letter_seconds{job="app",instance="b",consumer="billing"}', values: '0+60x9 stale 660 720 0x5'}
      - {series: 'walrelay_inbox_oldest_dead_letter_seconds{job="app",instance="a",consumer="mail"}', values: '0x18'}
    alert_rule_test:
      - {eval_time: 6m, alertname: InboxFailedEventsWait}
      - eval_time: 10m
        alertname: InboxFailedEventsWait
        exp_alerts:
          - exp_labels: {job: app, consumer: billing, severity: warning}
            exp_annotations:
              summary: A failed event of the consumer billing in app has waited for 9m 0s
              description: "For the blocked keys and their errors, run with the consumer's DATABASE_URL: walrelay inbox list"
              runbook: docs/operate/runbook.md#inboxfailedeventswait
      - {eval_time: 13m, alertname: InboxFailedEventsWait}

  - name: one replica of a consumer hangs, and recovers
    interval: 1m
    input_series:
      - {series: 'walrelay_inbox_ready{namespace="shop",job="app",instance="a",consumer="billing"}', values: '1x15'}
      - {series: 'walrelay_inbox_ready{namespace="shop",job="app",instance="b",consumer="billing"}', values: '1 0x9 1x4'}
    alert_rule_test:
      - {eval_time: 6m, alertname: InboxConsumerStalled}
      - eval_time: 7m
        alertname: InboxConsumerStalled
        exp_alerts:
          - exp_labels: {namespace: shop, job: app, consumer: billing, severity: critical}
            exp_annotations:
              summary: The consumer billing in app is stalled or not running
              description: "For the cause, read the consumer's log, or the error of its method Ready."
              runbook: docs/operate/runbook.md#inboxconsumerstalled
      - {eval_time: 11m, alertname: InboxConsumerStalled}

  - name: a consumer that is gone or keeps exiting is stalled, but one in a long rollout is not
    interval: 1m
    input_series:
      - {series: 'walrelay_inbox_ready{job="app",instance="a",consumer="gone"}', values: '1 stale'}
      - {series: 'walrelay_inbox_ready{job="app",instance="a",consumer="exits"}', values: '0 stale _ 0 stale _ 0 stale'}
      - {series: 'walrelay_inbox_ready{job="app",instance="a",consumer="rollout"}', values: '0 1 1 0 1 1 0 1 1'}
      - {series: 'walrelay_inbox_ready{job="app",instance="b",consumer="rollout"}', values: '1 0 1 1 0 1 1 0 1'}
      - {series: 'walrelay_inbox_ready{job="app",instance="c",consumer="rollout"}', values: '1 1 0 1 1 0 1 1 0'}
    promql_expr_test:
      - eval_time: 8m
        expr: sum by (consumer) (ALERTS{alertname="InboxConsumerStalled",alertstate="firing"})
        exp_samples:
          - {labels: '{consumer="gone"}', value: 1}
          - {labels: '{consumer="exits"}', value: 1}

  - name: a consumer skips events and refuses a rewind
    interval: 1m
    input_series:
      - {series: 'walrelay_inbox_records_skipped_total{job="app",consumer="billing",reason="deleted"}', values: '0 20x70'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",consumer="billing",result="refused"}', values: '0 3x70'}
    alert_rule_test:
      - {eval_time: 0m, alertname: InboxEventsSkipped}
      - eval_time: 1m
        alertname: InboxEventsSkipped
        exp_alerts:
          - exp_labels: {job: app, consumer: billing, reason: deleted, severity: critical}
            exp_annotations:
              summary: 'The consumer billing in app has skipped events: deleted'
              description: "The consumer's log names the partitions. The fix depends on the cause, so follow the runbook."
              runbook: docs/operate/runbook.md#inboxeventsskipped
          - exp_labels: {job: app, consumer: billing, result: refused, severity: critical}
            exp_annotations:
              summary: The consumer billing in app has not rewound, although its database has lost events
              description: "The consumer's log names the partitions. The fix depends on the cause, so follow the runbook."
              runbook: docs/operate/runbook.md#inboxeventsskipped
      - {eval_time: 62m, alertname: InboxEventsSkipped}

  - name: a count raises the alert for an hour even if it precedes the first scrape, and an old count does not raise it again
    interval: 1m
    input_series:
      - {series: 'walrelay_inbox_records_skipped_total{job="app",consumer="new",reason="deleted"}', values: '_x130 5x109'}
      - {series: 'walrelay_inbox_records_skipped_total{job="app",consumer="exits",reason="deleted"}', values: '_x130 5 stale'}
      - {series: 'walrelay_inbox_records_skipped_total{job="app",consumer="was-stopped",reason="deleted"}', values: '0x9 stale _x119 5x109'}
      - {series: 'walrelay_inbox_records_skipped_total{job="app",consumer="same-after-a-stop",reason="deleted"}', values: '5x9 stale _x119 5x109'}
      - {series: 'walrelay_inbox_records_skipped_total{job="app",consumer="fewer-after-a-restart",reason="deleted"}', values: '9x129 5x109'}
      - {series: 'walrelay_inbox_records_skipped_total{job="app",consumer="same-after-a-restart",reason="deleted"}', values: '5x128 0 5x109'}
      - {series: 'walrelay_inbox_records_skipped_total{job="app",consumer="no-more-after-a-restart",reason="deleted"}', values: '5x129 0x109'}
      - {series: 'walrelay_inbox_records_skipped_total{job="app",consumer="scrapes-failed",reason="deleted"}', values: '5x79 stale _x19 5x139'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",consumer="new",result="refused"}', values: '_x130 5x109'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",consumer="exits",result="refused"}', values: '_x130 5 stale'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",consumer="was-stopped",result="refused"}', values: '0x9 stale _x119 5x109'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",consumer="same-after-a-stop",result="refused"}', values: '5x9 stale _x119 5x109'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",consumer="fewer-after-a-restart",result="refused"}', values: '9x129 5x109'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",consumer="same-after-a-restart",result="refused"}', values: '5x128 0 5x109'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",consumer="no-more-after-a-restart",result="refused"}', values: '5x129 0x109'}
      - {series: 'walrelay_inbox_rewinds_total{job="app",consumer="scrapes-failed",result="refused"}', values: '5x79 stale _x19 5x139'}
    promql_expr_test:
      - {eval_time: 125m, expr: 'ALERTS{alertname="InboxEventsSkipped"}'}
      - eval_time: 185m
        expr: sum by (consumer) (ALERTS{alertname="InboxEventsSkipped"})
        exp_samples:
          - {labels: '{consumer="new"}', value: 2}
          - {labels: '{consumer="exits"}', value: 2}
          - {labels: '{consumer="was-stopped"}', value: 2}
          - {labels: '{consumer="same-after-a-stop"}', value: 2}
          - {labels: '{consumer="fewer-after-a-restart"}', value: 2}
          - {labels: '{consumer="same-after-a-restart"}', value: 2}
      - {eval_time: 235m, expr: 'count_over_time(ALERTS{alertname="InboxEventsSkipped"}[40m])'}
      - {eval_time: 235m, expr: 'count_over_time(ALERTS{consumer=~"no-more-after-a-restart|scrapes-failed"}[170m])'}
