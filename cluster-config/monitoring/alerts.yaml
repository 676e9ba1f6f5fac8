groups:
  - name: laneway
    rules:
      - alert: LanewayNodeDown
        expr: up{job="laneway"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
      - alert: LanewayClusterDown
        expr: absent(laneway_quorum)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No Laneway node reports metrics."
      - alert: LanewayNoQuorum
        expr: laneway_quorum == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot serve every partition. Its /readyz says why."
      - alert: LanewayPeerUnreachable
        expr: laneway_peer_up == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ $labels.peer }}."
      - alert: LanewayPartitionStopped
        expr: laneway_partition_stopped > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Partition {{ $labels.partition }} has stopped on {{ $labels.instance }}."
      - alert: LanewayFrequentElections
        expr: max by (job, partition) (changes(laneway_partition_term[15m])) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Partition {{ $labels.partition }} keeps changing its leader."
      - alert: LanewayCorruptFiles
        expr: laneway_damaged_files > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has corrupt files. Its /readyz names them."
      - alert: LanewayDiskLow
        expr: laneway_disk_low > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects pushes because its disk is low."
      - alert: LanewayDiskFilling
        expr: predict_linear(laneway_disk_free_bytes[1h], 6 * 3600) < 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within six hours."
      - alert: LanewayDiskSlow
        expr: histogram_quantile(0.99, rate(laneway_wal_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "WAL syncs on {{ $labels.instance }} take over 100 ms at p99."
      - alert: LanewayClockJump
        expr: laneway_clock_jump_seconds > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Correct the clock of {{ $labels.instance }}, or run laneway ctl cluster confirm-clock."
      - alert: LanewayCertificateExpiring
        expr: laneway_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days."
      - alert: LanewayCertificateReloadFailed
        expr: laneway_tls_reload_failed > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot load its new certificate files."
      - alert: LanewayConsumersBehind
        expr: laneway_group_oldest_ready_seconds > 900 or laneway_message_queue_oldest_visible_seconds > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A message in {{ $labels.queue }} has waited over 15 minutes."
      - alert: LanewayWebhookFailing
        # A subscription can move to another node.
        expr: sum by (job) (laneway_webhooks_failing) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Webhook deliveries fail. The node's log names the subscription."
      - alert: LanewayDeadLettersGrowing
        expr: delta(laneway_queue_dead_letters[15m]) > 0 or delta(laneway_message_queue_dead_letters[15m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.queue }} has new dead letters."
