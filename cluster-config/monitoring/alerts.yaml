# Each runbook_url is a path in Laneway's source tree. See docs/deployment.md for how to point them at your copy.
groups:
  - name: laneway
    rules:
      - alert: LanewayNodeDown
        expr: up{job="laneway"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          runbook_url: docs/operations.md#lanewaynodedown
      - alert: LanewayClusterDown
        expr: absent(laneway_quorum)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No Laneway node reports metrics."
          runbook_url: docs/operations.md#lanewayclusterdown
      - alert: LanewayQueueMetricsDown
        # The alerts on queues are silent without this job, so one that was never set up fires too.
        expr: absent(up{job="laneway-queues"} == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "/metrics/detailed is not scraped, so no alert on a queue can fire."
          runbook_url: docs/operations.md#lanewayqueuemetricsdown
      - alert: LanewayNoQuorum
        expr: laneway_quorum == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot serve every partition. Its /readyz says why."
          runbook_url: docs/operations.md#lanewaynoquorum
      - alert: LanewayPeerUnreachable
        expr: laneway_peer_up == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ $labels.peer }}."
          runbook_url: docs/operations.md#lanewaypeerunreachable
      - alert: LanewayPartitionStopped
        expr: laneway_partition_stopped > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Partition {{ $labels.partition }} has stopped on {{ $labels.instance }}."
          runbook_url: docs/operations.md#lanewaypartitionstopped
      - alert: LanewayTaskFailing
        expr: increase(laneway_task_failures_total[3m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The background task {{ $labels.task }} keeps failing on {{ $labels.instance }}."
          runbook_url: docs/operations.md#lanewaytaskfailing
      - alert: LanewayFrequentElections
        expr: max by (job, partition) (changes(laneway_partition_term[15m])) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Partition {{ $labels.partition }} keeps changing its leader."
          runbook_url: docs/operations.md#lanewayfrequentelections
      - alert: LanewayCorruptFiles
        expr: laneway_damaged_files > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has corrupt files. Its /readyz names them."
          runbook_url: docs/operations.md#lanewaycorruptfiles
      - alert: LanewayDiskLow
        expr: laneway_disk_low > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects pushes because its disk lacks space or inodes. Its status says which."
          runbook_url: docs/operations.md#lanewaydisklow
      - alert: LanewayDiskFilling
        expr: predict_linear(laneway_disk_free_bytes[1h], 6 * 3600) < 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within six hours."
          runbook_url: docs/operations.md#lanewaydiskfilling
      - alert: LanewayQueueNeedsRetention
        expr: max without (instance, partial) (laneway_queue_needs_retention) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The settled messages of {{ $labels.queue }} take over a tenth of a disk. Set a retention: laneway ctl queue update QUEUE --kind lane --completed-retention 30d"
          runbook_url: docs/operations.md#lanewayqueueneedsretention
      - alert: LanewayRetentionDeletesSoon
        # The range bridges a change of leader.
        expr: max without (instance) (max_over_time(laneway_retention_deletes_soon[2m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Retention will soon delete unsettled messages of {{ $labels.queue }}. laneway ctl overview says when."
          runbook_url: docs/operations.md#lanewayretentiondeletessoon
      - alert: LanewayRetentionDeleted
        # Unlike delta(), this also fires for a series that begins above zero.
        expr: |
          max without (instance) (laneway_retention_deleted_messages) > 0
          unless max without (instance) (laneway_retention_deleted_messages)
            <= max without (instance) (max_over_time(laneway_retention_deleted_messages[15m] offset 1h))
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Retention deleted unsettled messages of {{ $labels.queue }} in the last hour."
          runbook_url: docs/operations.md#lanewayretentiondeleted
      - alert: LanewayDiskSlow
        expr: histogram_quantile(0.99, rate(laneway_wal_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "WAL syncs on {{ $labels.instance }} take over 100 ms at p99."
          runbook_url: docs/operations.md#lanewaydiskslow
      - alert: LanewayMemoryNearlyFull
        expr: sum without (kind) (laneway_memory_bytes{kind=~"catalog|partitions|topics"}) / laneway_memory_stored_bytes_max > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 90% of its memory for stored state. At 100%, writes get 429."
          runbook_url: docs/operations.md#lanewaymemorynearlyfull
      - alert: LanewayClockJump
        expr: laneway_clock_jump_seconds > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Correct the clock of {{ $labels.instance }}, or run laneway ctl cluster confirm-clock."
          runbook_url: docs/operations.md#lanewayclockjump
      - alert: LanewayClockOffset
        expr: abs(laneway_clock_offset_seconds) > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Timestamps on {{ $labels.instance }} differ from the clock by {{ $value | humanizeDuration }}. Check that the clock is right."
          runbook_url: docs/operations.md#lanewayclockoffset
      - alert: LanewayCertificateExpiring
        expr: laneway_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days."
          runbook_url: docs/operations.md#lanewaycertificateexpiring
      - alert: LanewayCertificateReloadFailed
        expr: laneway_tls_reload_failed > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot load its new certificate files."
          runbook_url: docs/operations.md#lanewaycertificatereloadfailed
      - alert: LanewayUpgradeUnfinished
        # The lowest offer, so that one node with feature_level_max keeps it quiet. A week leaves time to roll back.
        expr: min without (instance, pod) (laneway_feature_level_max) > max without (instance, pod) (laneway_feature_level)
        for: 7d
        labels: { severity: warning }
        annotations:
          summary: "All nodes were upgraded over a week ago. Run laneway ctl cluster finalize to enable the new features."
          runbook_url: docs/operations.md#lanewayupgradeunfinished
      # Series gain the label "partial" while partitions are down. Dropping it keeps an alert firing through an outage.
      # Several nodes may report the same queue, so "instance" is dropped too.
      - alert: LanewayConsumersBehind
        expr: |
          max without (instance, partial) (
            laneway_group_oldest_ready_seconds > 900
            or (laneway_message_queue_oldest_visible_seconds > 900 unless laneway_message_queue_is_dead_letter_queue == 1)
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A message in {{ $labels.queue }} has waited over 15 minutes."
          runbook_url: docs/operations.md#lanewayconsumersbehind
      - alert: LanewayLanesStuck
        # A busy queue always has some message that is being retried, so the age must be high as well.
        expr: |
          max without (instance, partial) (
            (laneway_group_stuck_lanes > 0 and laneway_group_oldest_unsettled_seconds > 300)
            or (
              laneway_message_queue_stuck_lanes > 0 and laneway_message_queue_oldest_unsettled_seconds > 300
              unless laneway_message_queue_is_dead_letter_queue == 1
            )
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.queue }} has {{ $value }} stuck lane(s)."
          runbook_url: docs/operations.md#lanewaylanesstuck
      - alert: LanewayMessageUnsettled
        expr: |
          max without (instance, partial) (
            laneway_group_oldest_unsettled_seconds > 3600
            or (laneway_message_queue_oldest_unsettled_seconds > 3600 unless laneway_message_queue_is_dead_letter_queue == 1)
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A message in {{ $labels.queue }} has been unsettled for over an hour."
          runbook_url: docs/operations.md#lanewaymessageunsettled
      - alert: LanewayWebhookFailing
        # A subscription can move to another node.
        expr: sum by (job) (laneway_webhooks_failing) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Webhook deliveries fail. laneway ctl overview names the queue."
          runbook_url: docs/operations.md#lanewaywebhookfailing
      - alert: LanewayTopicBacklog
        expr: max without (instance, partial) (laneway_topic_backlog_oldest_seconds > 300)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A subscription of the topic {{ $labels.topic }} does not take its messages."
          runbook_url: docs/operations.md#lanewaytopicbacklog
      - alert: LanewayTopicMessagesDropped
        expr: sum by (job) (increase(laneway_topic_failed_total{result="dropped"}[15m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Undeliverable messages of a topic were dropped."
          runbook_url: docs/operations.md#lanewaytopicmessagesdropped
      - alert: LanewayTimersLate
        # A failing timer adds no lag while it waits for its next attempt, so both conditions are needed.
        expr: max without (instance, partial) (laneway_timers_failing > 0 or laneway_timer_lag_seconds > 60)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Timers fail to fire, or are over a minute late."
          runbook_url: docs/operations.md#lanewaytimerslate
      - alert: LanewayMessagesOverdue
        expr: max without (instance, partial) (laneway_message_queue_overdue_seconds > 60)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Messages of {{ $labels.queue }} were due over a minute ago, and are not visible yet."
          runbook_url: docs/operations.md#lanewaymessagesoverdue
      - alert: LanewayScheduleFailing
        expr: laneway_schedules_failing > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A schedule cannot send its message. Its lastError says why."
          runbook_url: docs/operations.md#lanewayschedulefailing
      - alert: LanewayDeadLettersGrowing
        expr: max without (instance) (delta(laneway_queue_dead_letters[15m]) > 0 or delta(laneway_message_queue_dead_letters[15m]) > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.queue }} has new dead letters."
          runbook_url: docs/operations.md#lanewaydeadlettersgrowing
      - alert: LanewayWorkflowParked
        # Each node counts the partitions that it leads, and leaders change.
        expr: sum without (instance, pod) (laneway_workflows_parked) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A workflow is parked until a dead letter is replayed or discarded."
          runbook_url: docs/operations.md#lanewayworkflowparked
      - alert: LanewayQuotaNearlyFull
        expr: max without (instance, partial) (laneway_quota_used / (laneway_quota_limit > 0)) > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Project {{ $labels.project }} uses over 90% of its {{ $labels.quota }} quota."
          runbook_url: docs/operations.md#lanewayquotanearlyfull
      - alert: LanewayOutboxStalled
        # A relay that has stopped reports no age.
        expr: laneway_outbox_oldest_row_age_seconds > 60 or laneway_outbox_database_up == 0 or up{job="laneway-outbox"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Outbox rows have waited for over a minute, or the relay {{ $labels.instance }} cannot work."
          runbook_url: docs/operations.md#lanewayoutboxstalled
      - alert: LanewayOutboxRowsFailed
        expr: laneway_outbox_failed_rows > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The outbox has rows that cannot be sent. Their error column says why."
          runbook_url: docs/operations.md#lanewayoutboxrowsfailed
      - alert: LanewayArchiveStale
        # The age, so that a dead archiver fires too. Raise the limit if archive.interval is over a minute.
        expr: time() - max without (instance, pod) (laneway_archive_newest_point_timestamp_seconds) > 120
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "The archive has no recent point, so a disaster would lose minutes of writes or more."
          runbook_url: docs/operations.md#lanewayarchivestale
      - alert: LanewayArchiveHoldingLog
        # Half of the default archive.hold_bytes_max.
        expr: laneway_archive_held_bytes > 2 * 1024 ^ 3
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} holds over 2 GiB of log that is not in the archive."
          runbook_url: docs/operations.md#lanewayarchiveholdinglog
      - alert: LanewayStandbyBehind
        # A standby that has stopped reports no time.
        expr: time() - laneway_standby_applied_point_timestamp_seconds > 120 or up{job="laneway-standby"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "The standby {{ $labels.instance }} is down, or has applied no recent point."
          runbook_url: docs/operations.md#lanewaystandbybehind
