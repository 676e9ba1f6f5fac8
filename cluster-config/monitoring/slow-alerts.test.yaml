# Alerts that wait for days. Evaluating every rule each minute for that long would be slow.
rule_files: [alerts.yaml]
evaluation_interval: 1h
tests:
  - name: an upgrade fires after a week, unless it is finalized or a node is capped
    interval: 1h
    input_series:
      - series: laneway_feature_level{job="forgotten", instance="a"}
        values: 9x170
      - series: laneway_feature_level_max{job="forgotten", instance="a"}
        values: 10x170
      - series: laneway_feature_level{job="finalized", instance="a"}
        values: 9x167 10x2
      - series: laneway_feature_level_max{job="finalized", instance="a"}
        values: 10x170
      - series: laneway_feature_level{job="capped", instance="a"}
        values: 9x170
      - series: laneway_feature_level_max{job="capped", instance="a"}
        values: 10x170
      - series: laneway_feature_level_max{job="capped", instance="b"}
        values: 9x170
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LanewayUpgradeUnfinished", alertstate="firing"})
        eval_time: 167h
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="LanewayUpgradeUnfinished", alertstate="firing"})
        eval_time: 169h
        exp_samples:
          - { labels: '{job="forgotten"}', value: 1 }
