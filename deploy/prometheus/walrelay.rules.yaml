# Alerts for walrelay. Each has a section with its name in docs/operate/runbook.md.
#
# An outbox is identified by the labels job, pipeline and shard. Scrape the replicas of one
# deployment as one job, and different deployments as different jobs. The alerts also keep the label
# namespace, by which the Prometheus Operator routes them to a team's receivers.
groups:
  - name: walrelay
    rules:
      # Events are not being delivered, or data is at risk.
      - alert: OutboxEventsWait
        # The lag is absent while a relay restarts, so the second condition keeps its last value.
        expr: |
          max by (namespace, job, pipeline, shard) (outbox_lag_seconds) > 300
          or max by (namespace, job, pipeline, shard) (last_over_time(outbox_lag_seconds[2m])) > 300
             unless max by (namespace, job, pipeline, shard) (outbox_lag_seconds)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Events of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} have been pending for {{ $value | humanizeDuration }}'
          description: 'Delivery has stalled or cannot keep up. For the cause, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxeventswait

      - alert: OutboxSlotLagging
        # outbox_lag_seconds is absent if the table cannot show whether events wait, as with RELAY_AFTER_PUBLISH=keep.
        expr: |
          max by (namespace, job, pipeline, shard) (walrelay_slot_lag_seconds) > 300
          unless max by (namespace, job, pipeline, shard) (outbox_lag_seconds)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Events of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} may be waiting in the WAL: the slot has been lagging for {{ $value | humanizeDuration }}'
          description: 'For the cause, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxslotlagging

      - alert: OutboxTopicUnavailable
        expr: max by (namespace, job, pipeline) (walrelay_topics_unavailable unless walrelay_standby == 1) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Events of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }} wait for an unavailable Kafka partition'
          description: 'For the waiting events, run: walrelay dead-letter list'
          runbook: docs/operate/runbook.md#outboxtopicunavailable

      - alert: OutboxSlotFillsDisk
        expr: |
          max by (namespace, job, pipeline, shard) (walrelay_slot_over_limit) == 1
          or max by (namespace, job, pipeline, shard) (walrelay_slot_wal_status{status=~"unreserved|lost"}) == 1
          or max by (namespace, job, pipeline, shard) (predict_linear(walrelay_slot_retained_bytes[30m], 4 * 3600)) > 50e9
             and max by (namespace, job, pipeline, shard) (walrelay_slot_retained_bytes) > 5e9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The replication slot of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} retains too much WAL'
          description: 'For the cause and the remaining headroom, run: walrelay status. The last resort is walrelay slot drop, which can lose events.'
          runbook: docs/operate/runbook.md#outboxslotfillsdisk

      - alert: OutboxSlotUnattended
        # Optional: it needs postgres_exporter, and so works while no relay runs. Change the pattern if REPLICATION_SLOT has another prefix.
        # A standby's copy of a slot is always inactive, so it counts only if it retains at least twice as much as the primary's slot, or that is gone.
        expr: |
          max by (namespace, job, instance, database, slot_name) (
            pg_replication_slots_pg_wal_lsn_diff{slot_name=~"walrelay.*"} and pg_replication_slots_active == 0) > 1e9
          unless on (namespace, job, instance, database, slot_name) (
            (pg_replication_slots_pg_wal_lsn_diff and on (namespace, job, instance) pg_replication_is_replica == 1)
            < on (namespace, job, database, slot_name) group_left ()
            2 * max by (namespace, job, database, slot_name) (
              pg_replication_slots_pg_wal_lsn_diff unless on (namespace, job, instance) pg_replication_is_replica == 1))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'No relay reads the replication slot {{ $labels.slot_name }} of database {{ $labels.database }}{{ with $labels.instance }} on {{ . }}{{ end }}, which retains {{ $value | humanize1024 }}B of WAL'
          description: 'Start a relay, or drop the slot if the relay was removed or the server is a former primary. For the state of the slot, run: walrelay doctor'
          runbook: docs/operate/runbook.md#outboxslotunattended

      - alert: OutboxWALGap
        expr: time() - max by (namespace, job, pipeline, shard) (walrelay_wal_gap_timestamp_seconds{recovery="incomplete"}) < 86400
        labels: {severity: critical}
        annotations:
          summary: 'Events of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} may be missing: part of the WAL was not delivered'
          description: 'Cause and LSN range: walrelay status'
          runbook: docs/operate/runbook.md#outboxwalgap

      - alert: OutboxWALGap
        expr: time() - max by (namespace, job, pipeline, shard) (walrelay_wal_gap_timestamp_seconds{recovery="table"}) < 3600
        labels: {severity: warning}
        annotations:
          summary: 'Part of the WAL of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} was not delivered; pending rows are published from the table'
          description: 'Cause and LSN range: walrelay status'
          runbook: docs/operate/runbook.md#outboxwalgap

      - alert: OutboxEventsSetAside
        expr: sum by (namespace, job, pipeline, shard) (max by (namespace, job, pipeline, shard, reason) (outbox_set_aside{reason=~"poison|behind"})) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} events of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} are dead-lettered or blocked'
          description: 'For the causes, run: walrelay dead-letter list. After fixing them: walrelay dead-letter retry'
          runbook: docs/operate/runbook.md#outboxeventssetaside

      - alert: OutboxEventsPaused
        expr: max by (namespace, job, pipeline, shard) (outbox_set_aside{reason="paused"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} events of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} wait in the dead-letter table for a paused or unavailable topic'
          description: 'For the topic, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxeventspaused

      - alert: OutboxRowsIgnored
        # A pooled table counts only every ten minutes, so a firing alert lasts for 15 minutes after the last increase.
        expr: |
          (sum by (namespace, job, pipeline, shard) (increase(walrelay_rows_ignored_total[5m])) > 0
           or sum by (namespace, job, pipeline, shard) (increase(walrelay_rows_ignored_total[15m])) > 0
              and sum by (namespace, job, pipeline, shard) (ALERTS{alertname="OutboxRowsIgnored",alertstate="firing"}))
          unless sum by (namespace, job, pipeline, shard) (increase(outbox_published_total[5m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'New rows of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} are not pending, and nothing is published'
          description: 'For the condition that they do not meet, run on the leader: walrelay status'
          runbook: docs/operate/runbook.md#outboxrowsignored

      - alert: OutboxRowLocked
        expr: max by (namespace, job, pipeline, shard) (walrelay_row_lock_seconds) > 60
        labels: {severity: warning}
        annotations:
          summary: 'A row of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} has been locked for {{ $value | humanizeDuration }}, which can stop all topics'
          description: 'For the transaction that holds the lock, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxrowlocked

      - alert: OutboxNobodyLeads
        # The second line matches outboxes whose metrics disappeared within the last day. Tables of
        # OUTBOX_TABLES, whose names contain a dot, may be dropped, so the next two lines match them
        # only if a relay still lists them or the whole job is gone.
        expr: |
          max by (namespace, job, pipeline, shard) (outbox_led) == 0
          or max by (namespace, job, pipeline) (max_over_time(outbox_led{pipeline!~".*[.].*"}[1d])) unless max by (namespace, job, pipeline) (outbox_led)
          or max by (namespace, job, pipeline) (walrelay_pipeline_failed{pipeline=~".*[.].*"}) unless max by (namespace, job, pipeline) (outbox_led)
          or max by (namespace, job) (max_over_time(outbox_led{pipeline=~".*[.].*"}[1d])) unless max by (namespace, job) (walrelay_pipeline_failed)
          or absent(max_over_time(outbox_led[1d]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'No relay publishes the outbox{{ with $labels.job }} of {{ . }}{{ end }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }}'
          description: 'No relay is running, none can reach PostgreSQL, or all wait because of their settings. For the cause, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxnobodyleads

      - alert: OutboxReplicaLost
        # Service discovery may remove a target instead of reporting it as down. The second condition
        # therefore matches a single relay in a job that had several for most of the last day.
        expr: |
          count by (namespace, job) (up == 0) and count by (namespace, job) (walrelay_build_info)
          or count by (namespace, job) (walrelay_build_info) == 1
             and quantile_over_time(0.5, count by (namespace, job) (walrelay_build_info)[1d:5m]) >= 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'A replica of {{ $labels.job }} is not running'
          description: 'Read the last log line of that replica. To check the others, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxreplicalost

      - alert: OutboxClustersDiffer
        expr: max by (namespace, job, pipeline) (walrelay_cluster_differs) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The relays of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }} have different Kafka clusters'
          description: 'A relay waits because the leader has another cluster, so it cannot take over. For both cluster ids, run on that relay: walrelay status'
          runbook: docs/operate/runbook.md#outboxclustersdiffer

      - alert: OutboxTableDropped
        expr: sum by (namespace, job, pipeline, shard, table) (increase(walrelay_tables_dropped_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: 'The {{ $labels.table }} table of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} was dropped'
          description: 'Dead letters or pauses may be lost. Read the log, then run: walrelay status'
          runbook: docs/operate/runbook.md#outboxtabledropped

      - alert: OutboxPipelineFailed
        # The average also catches a pipeline that runs briefly between failures.
        expr: max by (namespace, job, pipeline, shard) (avg_over_time(walrelay_pipeline_failed[1m])) > 0.1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: 'Pipeline {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} keeps failing'
          description: 'For the error, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxpipelinefailed

      - alert: OutboxPollingMissesRows
        expr: max by (namespace, job, pipeline) (walrelay_fallback_misses_rows) == 1
        labels: {severity: critical}
        annotations:
          summary: 'Rows of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }} are deleted before a poll reads them'
          description: 'For the reason why the relay cannot stream, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxpollingmissesrows

      - alert: OutboxKafkaLostRecords
        expr: sum by (namespace, job, pipeline) (increase(walrelay_sink_data_loss_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Kafka lost acknowledged events of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}'
          description: 'The log names the partition. To find the events, run: walrelay audit'
          runbook: docs/operate/runbook.md#outboxkafkalostrecords

      - alert: OutboxRecordsWaitForTopic
        # Records wait in memory for KAFKA_UNKNOWN_TOPIC_WAIT, and then as dead letters.
        expr: |
          max by (namespace, job, pipeline) (walrelay_sink_records_waiting) > 0
          or max by (namespace, job, pipeline) (walrelay_dead_letters_awaiting_topic) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Events of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }} wait for a missing or unauthorized topic'
          description: 'For the topic and the cause, read the log and run: walrelay status'
          runbook: docs/operate/runbook.md#outboxrecordswaitfortopic

      - alert: OutboxFallbackToPolling
        # The metric is 0 during each attempt to stream, which must not restart the 30 minutes. But the
        # alert begins to fire only if the relay is polling when they are over.
        expr: |
          max by (namespace, job, pipeline) (max_over_time(walrelay_fallback[5m])) == 1
          unless on (namespace, job, pipeline) (
            time() - ALERTS_FOR_STATE{alertname="OutboxFallbackToPolling"} >= 30 * 60
            and on (namespace, job, pipeline) ALERTS{alertname="OutboxFallbackToPolling",alertstate="pending"}
            unless on (namespace, job, pipeline) walrelay_fallback == 1)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'The relay of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }} cannot stream and has been polling for 30 minutes'
          description: 'For the cause and the fix, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxfallbacktopolling

      - alert: OutboxPauseForgotten
        expr: max by (namespace, job, pipeline) (walrelay_paused + walrelay_topics_paused) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'The relay of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}, or one of its topics, has been paused for an hour'
          description: 'For what is paused, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxpauseforgotten

      - alert: OutboxTopicAtRisk
        expr: max by (namespace, job, pipeline) (walrelay_sink_topics_at_risk unless ignoring (reason) walrelay_standby == 1) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'A topic of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }} has a risky configuration'
          description: 'The log names the topic. For the fix, run: walrelay doctor'
          runbook: docs/operate/runbook.md#outboxtopicatrisk

      - alert: OutboxRetentionFails
        expr: max by (namespace, job, pipeline) (walrelay_retention_failing) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Old rows of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }} are not being deleted'
          description: 'For the error and the fix, run on the leader: walrelay status'
          runbook: docs/operate/runbook.md#outboxretentionfails

      - alert: OutboxPartitionsRunOut
        expr: max by (namespace, job, pipeline) (walrelay_retention_partitions_ahead) < 7
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'The outbox of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }} has daily partitions for less than a week'
          description: 'For the cause, read the log and run: walrelay doctor'
          runbook: docs/operate/runbook.md#outboxpartitionsrunout

      # Service-level thresholds.
      - alert: OutboxPendingHigh
        expr: max by (namespace, job, pipeline, shard) (outbox_pending) > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} rows of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} are pending'
          description: 'To see whether the backlog is shrinking, run: walrelay status --watch'
          runbook: docs/operate/runbook.md#outboxpendinghigh

      - alert: OutboxLagHigh
        # The second condition bridges a restart, as in OutboxEventsWait.
        expr: |
          max by (namespace, job, pipeline, shard) (outbox_lag_seconds) > 60
          or max by (namespace, job, pipeline, shard) (last_over_time(outbox_lag_seconds[2m])) > 60
             unless max by (namespace, job, pipeline, shard) (outbox_lag_seconds)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The oldest event of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} has been pending for {{ $value | humanizeDuration }}'
          description: 'For the cause, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxlaghigh

      - alert: OutboxSlotLagging
        # If the table shows the delay too, OutboxLagHigh fires instead.
        expr: |
          max by (namespace, job, pipeline, shard) (walrelay_slot_lag_seconds) > 60
          unless max by (namespace, job, pipeline, shard) (outbox_lag_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The replication slot of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} has been lagging for {{ $value | humanizeDuration }}'
          description: 'For the cause, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxslotlagging

      - alert: OutboxPublishErrors
        # The rate stays high for five minutes after an outage, so the errors must also be recent.
        expr: |
          sum by (namespace, job, pipeline, shard, reason) (rate(outbox_publish_errors_total[5m])) > 0.01
          and sum by (namespace, job, pipeline, shard, reason) (outbox_publish_errors_total > outbox_publish_errors_total offset 1m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Publishing for {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} fails: {{ $labels.reason }}'
          description: 'For the full error, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxpublisherrors

      - alert: OutboxTickSlow
        # The second condition requires that the cycles of the last minute are slow too, for the same reason.
        expr: |
          histogram_quantile(0.95, sum by (namespace, job, pipeline, shard, le) (rate(outbox_worker_tick_duration_seconds_bucket[5m]))) > 1
          and histogram_quantile(0.95, sum by (namespace, job, pipeline, shard, le) (
            outbox_worker_tick_duration_seconds_bucket - outbox_worker_tick_duration_seconds_bucket offset 1m >= 0)) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The p95 batch cycle of {{ $labels.job }}{{ with $labels.pipeline }}/{{ . }}{{ end }}{{ with $labels.shard }} shard {{ . }}{{ end }} takes {{ $value | humanizeDuration }}'
          description: 'For the latency of each stage, run: walrelay status'
          runbook: docs/operate/runbook.md#outboxtickslow

  # A Go consumer is identified by the labels job and consumer. It has these metrics only if Consumer.Registry is set.
  - name: walrelay-inbox
    rules:
      - alert: InboxFailedEventsWait
        # Every replica reports the same age. The range bridges a restart.
        expr: max by (namespace, job, consumer) (last_over_time(walrelay_inbox_oldest_dead_letter_seconds[2m])) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'A failed event of the consumer {{ $labels.consumer }} in {{ $labels.job }} has waited for {{ $value | humanizeDuration }}'
          description: "For the blocked keys and their errors, run with the consumer's DATABASE_URL: walrelay inbox list"
          runbook: docs/operate/runbook.md#inboxfailedeventswait

      - alert: InboxConsumerStalled
        # One stalled replica stops its partitions. The offset ignores a rollout, in which each replica in turn is briefly not ready.
        # The second condition matches a consumer that ran within the last day, and now has no ready replica.
        expr: |
          max by (namespace, job, consumer) (walrelay_inbox_ready == 0 and walrelay_inbox_ready offset 1m == 0)
          or max by (namespace, job, consumer) (max_over_time(walrelay_inbox_ready[1d]))
             unless max by (namespace, job, consumer) (walrelay_inbox_ready) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The consumer {{ $labels.consumer }} in {{ $labels.job }} is stalled or not running'
          description: "For the cause, read the consumer's log, or the error of its method Ready."
          runbook: docs/operate/runbook.md#inboxconsumerstalled

      - alert: InboxEventsSkipped
        # These counters usually rise before a process is first scraped, which increase() cannot see. So any count matches,
        # unless it is the same as an hour ago. The range of last_over_time bridges failed scrapes at that time.
        expr: |
          max by (namespace, job, consumer, reason) (
            increase(walrelay_inbox_records_skipped_total[1h]) > 0
            or max_over_time(walrelay_inbox_records_skipped_total[1h]) > 0
               unless max_over_time(walrelay_inbox_records_skipped_total[1h]) == last_over_time(walrelay_inbox_records_skipped_total[1h] offset 1h))
          or max by (namespace, job, consumer, result) (
            increase(walrelay_inbox_rewinds_total{result="refused"}[1h]) > 0
            or max_over_time(walrelay_inbox_rewinds_total{result="refused"}[1h]) > 0
               unless max_over_time(walrelay_inbox_rewinds_total[1h]) == last_over_time(walrelay_inbox_rewinds_total[1h] offset 1h))
        labels: {severity: critical}
        annotations:
          summary: 'The consumer {{ $labels.consumer }} in {{ $labels.job }} has {{ with $labels.reason }}skipped events: {{ . }}{{ else }}not rewound, although its database has lost events{{ end }}'
          description: "The consumer's log names the partitions. The fix depends on the cause, so follow the runbook."
          runbook: docs/operate/runbook.md#inboxeventsskipped
