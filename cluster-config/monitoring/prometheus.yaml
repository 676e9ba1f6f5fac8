# Scrapes the Compose cluster from its host. For a cluster with TLS and API keys, use prometheus-tls.yaml.
global:
  scrape_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: laneway
    metrics_path: /metrics/prometheus
    static_configs:
      - targets: ["127.0.0.1:6632", "127.0.0.1:6633", "127.0.0.1:6634"]
  # Any one node reports all queues. List three, or only a load balancer, so that the loss of a node hides no queue.
  - job_name: laneway-queues
    metrics_path: /metrics/detailed
    static_configs:
      - targets: ["127.0.0.1:6632", "127.0.0.1:6633", "127.0.0.1:6634"]
  # The --listen address of each outbox relay, if you run any.
  - job_name: laneway-outbox
    static_configs:
      - targets: []
  # The standby at the other site, if you run one.
  - job_name: laneway-standby
    metrics_path: /metrics/prometheus
    static_configs:
      - targets: []
