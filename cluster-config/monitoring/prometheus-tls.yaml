# Scrapes a cluster from `laneway init`. Beside this file, put alerts.yaml, the cluster's ca.crt and a key:
#   laneway ctl keys create prometheus --permission cluster.monitor > laneway.token
global:
  scrape_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: laneway
    metrics_path: /metrics/prometheus
    scheme: https
    tls_config: { ca_file: ca.crt }
    authorization: { credentials_file: laneway.token }
    static_configs:
      - targets: ["127.0.0.1:6632", "127.0.0.1:6633", "127.0.0.1:6634"]
  # Any one node reports all queues. List three, or only a load balancer, so that the loss of a node hides no queue.
  - job_name: laneway-queues
    metrics_path: /metrics/detailed
    scheme: https
    tls_config: { ca_file: ca.crt }
    authorization: { credentials_file: laneway.token }
    static_configs:
      - targets: ["127.0.0.1:6632", "127.0.0.1:6633", "127.0.0.1:6634"]
  # The --listen address of each outbox relay, if you run any.
  - job_name: laneway-outbox
    static_configs:
      - targets: []
  # The standby at the other site, if you run one.
  - job_name: laneway-standby
    metrics_path: /metrics/prometheus
    scheme: https
    tls_config: { ca_file: ca.crt }
    static_configs:
      - targets: []
