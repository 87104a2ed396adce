# Alert rules for Prometheus. They expect the job name tumen, as in prometheus.yml, and one cluster in that job.
# After a change, run: promtool test rules alerts.test.yml
groups:
  - name: tumen
    rules:
      # The other critical rules need a node that answers. This one also fires if the targets have vanished.
      - alert: TumenClusterDown
        expr: absent(up{job="tumen"} == 1)
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "No node answers scrapes. Start the nodes, or repair the scrape configuration." }
      - alert: TumenPartitionsUnserved
        expr: tumen_partitions_unserved > 0
        for: 30s
        labels: { severity: critical }
        annotations: { summary: "Requests for {{ $value }} partitions fail. Run tumen doctor." }
      - alert: TumenLeaseMissing
        expr: tumen_lease_held == 0
        for: 30s
        labels: { severity: critical }
        annotations: { summary: "The node serves nothing. Start or reconnect a majority of the voters." }
      - alert: TumenInvariantViolated
        expr: tumen_invariant_violations > 0
        for: 0s
        labels: { severity: critical }
        annotations: { summary: "This is a bug in tumen. Save GET /invariants and the logs, and report it." }
      - alert: TumenDiskFailed
        expr: tumen_disk_failed == 1
        for: 0s
        labels: { severity: critical }
        annotations: { summary: "The node cannot write to its disk." }
      - alert: TumenDiskStalled
        expr: tumen_disk_stalled == 1
        for: 30s
        labels: { severity: critical }
        annotations: { summary: "Writes to the node's disk hang." }
      - alert: TumenNodeFull
        expr: tumen_node_full == 1
        for: 0s
        labels: { severity: critical }
        annotations: { summary: "The node's disk or memory is full, and writes that need room are refused." }
      - alert: TumenLimitNear
        expr: tumen_capacity_used_ratio > 0.8
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "More than 80 % of the limit {{ $labels.limit }} are used. The page Limits says what frees it." }
      - alert: TumenNodeDown
        expr: up{job="tumen"} == 0
        for: 2m
        labels: { severity: warning }
        annotations: { summary: "The node does not answer scrapes." }
      - alert: TumenActorsTroubled
        expr: tumen_actors_troubled > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "Actors of kind {{ $labels.kind }} are in trouble ({{ $labels.trouble }}). Run tumen actors." }
      - alert: TumenShardsMissing
        expr: tumen_shards_running < tumen_shards_wanted
        for: 2m
        labels: { severity: warning }
        annotations: { summary: "Shards of the set {{ $labels.set }} do not run. Run tumen shards." }
      - alert: TumenDegraded
        expr: tumen_health > 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "Something is missing. tumen health names it." }
      - alert: TumenMarginShort
        expr: tumen_margin_short == 1
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "The cluster survives fewer failures than it could, or than before a loss. Run tumen doctor." }
      - alert: TumenCallsFail
        expr: sum without (outcome) (rate(tumen_call_seconds_count{outcome!~"ok|rejected"}[5m])) / sum without (outcome) (rate(tumen_call_seconds_count[5m])) > 0.01
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "More than 1 % of the calls fail." }
      - alert: TumenCallsKeepFailing
        expr: tumen_calls_failing_ratio > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "Calls to the kind {{ $labels.kind }} on {{ $labels.peer }} keep failing. Run tumen doctor." }
      - alert: TumenMessagesStuck
        expr: tumen_messages_oldest_seconds > 300 or tumen_messages_dead > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "Sent messages wait or are dead letters. Run tumen messages status." }
      - alert: TumenDiskSlow
        expr: histogram_quantile(0.99, rate(tumen_fsync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "Commits take longer than 250 ms, which delays failovers." }
      # A cluster that never had a backup has no such series.
      - alert: TumenBackupStale
        expr: min without (instance) (tumen_backup_age_seconds) > 26 * 3600
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "The last complete backup is older than 26 hours. Check the nightly job." }
      - alert: TumenCertificateExpires
        expr: tumen_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: { severity: warning }
        annotations: { summary: "The certificate or its authority expires within 14 days. Run tumen doctor." }
