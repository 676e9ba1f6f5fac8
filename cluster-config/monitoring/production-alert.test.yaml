# Tests the rule in docs/production.md, which `cargo xtask deploy-check` copies to alert.yaml.
rule_files: [alert.yaml]
evaluation_interval: 15s
tests:
  - name: a tenant at its limit is quiet, also if scrapes see its old jobs just before they start
    interval: 15s
    input_series:
      - series: laneway_message_queue_dead_letters{queue="mail"}
        values: 0x60
      - series: laneway_message_queue_oldest_visible_seconds{queue="mail"}
        values: 0x30 900+15x7 2x21
    promql_expr_test:
      - expr: count_over_time(ALERTS[15m])
        eval_time: 15m
        exp_samples: []

  - name: a job that waits for a worker fires after five minutes and one more
    interval: 15s
    input_series:
      - series: laneway_message_queue_dead_letters{queue="mail"}
        values: 0x60
      - series: laneway_message_queue_oldest_visible_seconds{queue="mail"}
        values: 0+15x60
    alert_rule_test:
      - { alertname: JobsNeedAttention, eval_time: 6m, exp_alerts: [] }
      - { alertname: JobsNeedAttention, eval_time: 6m30s, exp_alerts: [{ exp_labels: {} }] }

  - name: a dead letter fires, and so does a queue that no node reports
    interval: 15s
    input_series:
      - series: laneway_message_queue_dead_letters{queue="mail"}
        values: 1x10 stale
    alert_rule_test:
      - { alertname: JobsNeedAttention, eval_time: 2m, exp_alerts: [{ exp_labels: {} }] }
      - { alertname: JobsNeedAttention, eval_time: 5m, exp_alerts: [{ exp_labels: { queue: mail } }] }
