rule_files: [alerts.yaml]
tests:
  - name: an election is quiet, and lasting faults fire
    interval: 1m
    input_series:
      - series: up{job="laneway-queues"}
        values: 1x25
      - series: laneway_quorum{instance="a"}
        values: 1 0 1 1 1 0x20
      - series: laneway_queue_dead_letters{queue="steady"}
        values: 5x25
      - series: laneway_message_queue_dead_letters{queue="failing"}
        values: 0+1x25
      - series: laneway_webhooks_failing{instance="a"}
        values: 1x14 0x10
      - series: laneway_webhooks_failing{instance="b"}
        values: 0x14 1x10
      - series: laneway_workflows_parked{instance="a"}
        values: 1x17 0x7
      - series: laneway_workflows_parked{instance="b"}
        values: 0x17 1x7
      - series: laneway_topic_backlog_oldest_seconds{topic="stalled"}
        values: 0+60x25
      - series: laneway_topic_backlog_oldest_seconds{topic="busy"}
        values: 2x25
      - series: laneway_topic_failed_total{result="dropped"}
        values: 0x9 1x15
      - series: laneway_memory_bytes{instance="a", kind="partitions"}
        values: 46x25
      - series: laneway_memory_bytes{instance="b", kind="responses"}
        values: 90x25
      - series: laneway_memory_stored_bytes_max{instance="a"}
        values: 50x25
      - series: laneway_memory_stored_bytes_max{instance="b"}
        values: 50x25
      - series: laneway_memory_bytes{instance="c", kind="partitions"}
        values: 60x25
      - series: laneway_memory_stored_bytes_max{instance="c"}
        values: 75x25
      # 14 days and 10 minutes after the test's start.
      - series: laneway_tls_certificate_expiry_timestamp_seconds{instance="a"}
        values: 1210200x25
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[4m])
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="LanewayNoQuorum"}', value: 1 }
          - { labels: '{alertname="LanewayCertificateExpiring"}', value: 1 }
          - { labels: '{alertname="LanewayMemoryNearlyFull"}', value: 1 }
          - { labels: '{alertname="LanewayWebhookFailing"}', value: 1 }
          - { labels: '{alertname="LanewayWorkflowParked"}', value: 1 }
          - { labels: '{alertname="LanewayTopicBacklog"}', value: 1 }
          - { labels: '{alertname="LanewayTopicMessagesDropped"}', value: 1 }
          - { labels: '{alertname="LanewayDeadLettersGrowing", queue="failing"}', value: 1 }

  - name: timestamps that are ahead or behind fire, but a small offset does not
    interval: 1m
    input_series:
      - series: laneway_clock_offset_seconds{instance="ahead"}
        values: 7200-3x10
      - series: laneway_clock_offset_seconds{instance="behind"}
        values: -7200+3x10
      - series: laneway_clock_offset_seconds{instance="right"}
        values: 1x10
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="LanewayClockOffset", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{instance="ahead"}', value: 1 }
          - { labels: '{instance="behind"}', value: 1 }

  - name: stuck lanes fire, also through an outage, but retries and dead-letter queues do not
    interval: 1m
    input_series:
      - series: laneway_quorum
        values: 1x25
      - series: up{job="laneway-queues"}
        values: 1x25
      # Partitions go down in the 18th minute.
      - series: laneway_group_stuck_lanes{queue="backoff", group="g"}
        values: 3x17 stale
      - series: laneway_group_oldest_unsettled_seconds{queue="backoff", group="g"}
        values: 0+60x17 stale
      - series: laneway_group_stuck_lanes{queue="backoff", group="g", partial="true"}
        values: _x18 2x7
      - series: laneway_group_oldest_unsettled_seconds{queue="backoff", group="g", partial="true"}
        values: _x18 1080+60x7
      - series: laneway_group_stuck_lanes{queue="retrying", group="g"}
        values: 2x25
      - series: laneway_group_oldest_unsettled_seconds{queue="retrying", group="g"}
        values: 20x25
      - series: laneway_group_stuck_lanes{queue="leased", group="g"}
        values: 0x25
      - series: laneway_group_oldest_unsettled_seconds{queue="leased", group="g"}
        values: 3000+60x25
      - series: laneway_message_queue_stuck_lanes{queue="fifo"}
        values: 1x25
      - series: laneway_message_queue_oldest_unsettled_seconds{queue="fifo"}
        values: 3000+60x25
      - series: laneway_message_queue_is_dead_letter_queue{queue="fifo"}
        values: 0x25
      - series: laneway_message_queue_oldest_visible_seconds{queue="unread"}
        values: 900+60x25
      - series: laneway_message_queue_is_dead_letter_queue{queue="unread"}
        values: 0x25
      - series: laneway_message_queue_stuck_lanes{queue="dead"}
        values: 1x25
      - series: laneway_message_queue_oldest_visible_seconds{queue="dead"}
        values: 90000+60x25
      - series: laneway_message_queue_oldest_unsettled_seconds{queue="dead"}
        values: 90000+60x25
      - series: laneway_message_queue_is_dead_letter_queue{queue="dead"}
        values: 1x25
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="LanewayLanesStuck", queue="backoff"}', value: 1 }
          - { labels: '{alertname="LanewayLanesStuck", queue="fifo"}', value: 1 }
          - { labels: '{alertname="LanewayMessageUnsettled", queue="leased"}', value: 1 }
          - { labels: '{alertname="LanewayMessageUnsettled", queue="fifo"}', value: 1 }
          - { labels: '{alertname="LanewayConsumersBehind", queue="unread"}', value: 1 }

  - name: a scrape job that is down fires, and so does a full quota
    interval: 1m
    input_series:
      - series: laneway_quorum
        values: 1x25
      - series: up{job="laneway-queues", instance="a"}
        values: 0x25
      - series: up{job="laneway-queues", instance="b"}
        values: 1x10 0x15
      - series: laneway_quota_used{project="shop", quota="lanes"}
        values: 95x25
      - series: laneway_quota_limit{project="shop", quota="lanes"}
        values: 100x25
      - series: laneway_quota_used{project="shop", quota="queues"}
        values: 5x25
      - series: laneway_quota_limit{project="shop", quota="queues"}
        values: 100x25
    promql_expr_test:
      - expr: count by (alertname, quota) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="LanewayQuotaNearlyFull", quota="lanes"}', value: 1 }
    alert_rule_test:
      - alertname: LanewayQueueMetricsDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "/metrics/detailed is not scraped, so no alert on a queue can fire."
              runbook_url: docs/operations.md#lanewayqueuemetricsdown

  - name: a schedule that keeps failing fires, but a brief failure does not
    interval: 1m
    input_series:
      - series: laneway_schedules_failing{instance="failing"}
        values: 1x10
      - series: laneway_schedules_failing{instance="healthy"}
        values: 0x7 1x2
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="LanewayScheduleFailing", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{instance="failing"}', value: 1 }

  - name: a background task that keeps failing fires, but one that has recovered does not
    interval: 1m
    input_series:
      - series: laneway_task_failures_total{instance="a", task="timers"}
        values: 0+12x20
      - series: laneway_task_failures_total{instance="a", task="splits"}
        values: 0+60x4 240x15
      - series: laneway_task_failures_total{instance="b", task="timers"}
        values: 7x9 8x10
    alert_rule_test:
      - alertname: LanewayTaskFailing
        eval_time: 9m
        exp_alerts: []
      - alertname: LanewayTaskFailing
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, task: timers }
            exp_annotations:
              summary: "The background task timers keeps failing on a."
              runbook_url: docs/operations.md#lanewaytaskfailing

  - name: overdue messages fire, but a small lag does not
    interval: 1m
    input_series:
      - series: laneway_message_queue_overdue_seconds{queue="late"}
        values: 0+60x12
      - series: laneway_message_queue_overdue_seconds{queue="busy"}
        values: 2x12
    promql_expr_test:
      - expr: count by (queue) (ALERTS{alertname="LanewayMessagesOverdue", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{queue="late"}', value: 1 }

  - name: failing and overdue timers fire, also through an outage, but brief failures and a small lag do not
    interval: 1m
    input_series:
      - series: laneway_timers_failing{cluster="failing"}
        values: 2x7 stale
      - series: laneway_timers_failing{cluster="failing", partial="true"}
        values: _x8 1x5
      - series: laneway_timer_lag_seconds{cluster="overdue"}
        values: 0+60x12
      - series: laneway_timers_failing{cluster="healthy"}
        values: 0x7 3x4
      - series: laneway_timer_lag_seconds{cluster="healthy"}
        values: 2x12
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="LanewayTimersLate", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{cluster="failing"}', value: 1 }
          - { labels: '{cluster="overdue"}', value: 1 }

  - name: an outbox fires for old rows, a lost database, a stopped relay and failed rows, but not for a small lag
    interval: 1m
    input_series:
      - series: laneway_outbox_oldest_row_age_seconds{instance="held"}
        values: 0+60x12
      - series: laneway_outbox_oldest_row_age_seconds{instance="busy"}
        values: 2x12
      - series: laneway_outbox_database_up{instance="cut off"}
        values: 0x12
      - series: up{job="laneway-outbox", instance="stopped"}
        values: 0x12
      - series: laneway_outbox_failed_rows{instance="failed"}
        values: 1x12
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname=~"LanewayOutbox.*", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{instance="held"}', value: 1 }
          - { labels: '{instance="cut off"}', value: 1 }
          - { labels: '{instance="stopped"}', value: 1 }
          - { labels: '{instance="failed"}', value: 1 }

  - name: an archive fires when no node knows a recent point, but not for one node that lags or a short outage
    interval: 1m
    input_series:
      - series: laneway_archive_newest_point_timestamp_seconds{job="dead", instance="a"}
        values: 0+60x3 180x9
      - series: laneway_archive_newest_point_timestamp_seconds{job="never", instance="a"}
        values: 0x12
      - series: laneway_archive_newest_point_timestamp_seconds{job="healthy", instance="a"}
        values: 0+60x12
      - series: laneway_archive_newest_point_timestamp_seconds{job="healthy", instance="b"}
        values: 0x12
      - series: laneway_archive_newest_point_timestamp_seconds{job="short", instance="a"}
        values: 0+60x6 360x3 660 720
      - series: laneway_archive_held_bytes{job="holding"}
        values: 3000000000x12
      - series: laneway_archive_held_bytes{job="healthy"}
        values: 50000000x12
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertname=~"LanewayArchive.*", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="LanewayArchiveStale", job="dead"}', value: 1 }
          - { labels: '{alertname="LanewayArchiveStale", job="never"}', value: 1 }
          - { labels: '{alertname="LanewayArchiveHoldingLog", job="holding"}', value: 1 }

  - name: a large history fires until its queue has a retention
    interval: 1m
    input_series:
      - series: laneway_queue_needs_retention{queue="growing"}
        values: 1x20
      - series: laneway_queue_needs_retention{queue="fixed"}
        values: 1x17 0x2
    promql_expr_test:
      - expr: count by (queue) (ALERTS{alertname="LanewayQueueNeedsRetention", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{queue="growing"}', value: 1 }

  - name: retention fires before a deletion, and for an hour after it
    interval: 1m
    input_series:
      - series: laneway_retention_deletes_soon{queue="old"}
        values: 0x80 1x9
      - series: laneway_retention_deletes_soon{queue="drained"}
        values: 1x80 0x9
      - series: laneway_retention_deleted_messages{queue="again"}
        values: 3x80 4x9
      - series: laneway_retention_deleted_messages{queue="new"}
        values: _x80 1x10
      - series: laneway_retention_deleted_messages{queue="earlier"}
        values: 0x10 3x79
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertname=~"LanewayRetention.*", alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - { labels: '{alertname="LanewayRetentionDeletesSoon", queue="old"}', value: 1 }
          - { labels: '{alertname="LanewayRetentionDeleted", queue="again"}', value: 1 }
          - { labels: '{alertname="LanewayRetentionDeleted", queue="new"}', value: 1 }

  - name: a standby fires when it stands still or is stopped
    interval: 1m
    input_series:
      - series: laneway_standby_applied_point_timestamp_seconds{instance="stuck"}
        values: 0+60x3 180x9
      - series: laneway_standby_applied_point_timestamp_seconds{instance="following"}
        values: 0+60x12
      - series: up{job="laneway-standby", instance="stopped"}
        values: 0x12
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="LanewayStandbyBehind", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{instance="stuck"}', value: 1 }
          - { labels: '{instance="stopped"}', value: 1 }

  - name: a queue that several nodes report has one alert, which outlasts a node
    interval: 1m
    input_series:
      - series: laneway_group_oldest_ready_seconds{instance="a", queue="q"}
        values: 1000x6 stale
      - series: laneway_group_oldest_ready_seconds{instance="b", queue="q"}
        values: 1000x10
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname="LanewayConsumersBehind", alertstate="firing"}[10m])
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="LanewayConsumersBehind", alertstate="firing", queue="q", severity="warning"}', value: 6 }
