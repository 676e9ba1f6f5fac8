rule_files: [alerts.yaml]
tests:
  - name: an election is quiet, and lasting faults fire
    interval: 1m
    input_series:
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
          - { labels: '{alertname="LanewayWebhookFailing"}', value: 1 }
          - { labels: '{alertname="LanewayDeadLettersGrowing", queue="failing"}', value: 1 }
