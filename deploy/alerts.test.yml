# Tests of alerts.yml: promtool test rules alerts.test.yml
# Each case has some series with one sample a minute, and lists all alerts that fire at a time. Each alert needs a case.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy node
    interval: 1m
    input_series:
      - &up { series: 'up{job="tumen", instance="a"}', values: 1x90 }
      - { series: 'tumen_partitions_unserved', values: 0x90 }
      - { series: 'tumen_lease_held', values: 1x90 }
      - { series: 'tumen_invariant_violations', values: 0x90 }
      - { series: 'tumen_disk_failed', values: 0x90 }
      - { series: 'tumen_disk_stalled', values: 0x90 }
      - { series: 'tumen_node_full', values: 0x90 }
      - { series: 'tumen_capacity_used_ratio', values: 0.8x90 }
      - { series: 'tumen_actors_troubled', values: 0x90 }
      - { series: 'tumen_shards_running', values: 4x90 }
      - { series: 'tumen_shards_wanted', values: 4x90 }
      - { series: 'tumen_health', values: 0x90 }
      - { series: 'tumen_margin_short', values: 0x90 }
      - { series: 'tumen_call_seconds_count{outcome="ok"}', values: 0+1000x90 }
      - { series: 'tumen_call_seconds_count{outcome="rejected"}', values: 0+500x90 }
      - { series: 'tumen_call_seconds_count{outcome="timeout"}', values: 0+10x90 }
      - { series: 'tumen_calls_failing_ratio', values: 0x90 }
      - { series: 'tumen_messages_oldest_seconds', values: 300x90 }
      - { series: 'tumen_messages_dead', values: 0x90 }
      - { series: 'tumen_fsync_seconds_bucket{le="0.25"}', values: 0+100x90 }
      - { series: 'tumen_fsync_seconds_bucket{le="+Inf"}', values: 0+100x90 }
      - { series: 'tumen_backup_age_seconds', values: 93600x90 }
      - { series: 'tumen_certificate_expiry_timestamp_seconds', values: 2592000x90 }
    promql_expr_test:
      - expr: &firing 'group by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: []

  - name: one of two nodes is down
    interval: 1m
    input_series:
      - *up
      - { series: 'up{job="tumen", instance="b"}', values: 0x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="TumenNodeDown", severity="warning"}', value: 1 }

  - name: all nodes are down, and one returns
    interval: 1m
    input_series:
      - { series: 'up{job="tumen", instance="a"}', values: 1 0 0 0 1 }
      - { series: 'up{job="tumen", instance="b"}', values: 1 0 0 0 0 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="TumenClusterDown", severity="critical"}', value: 1 }
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="TumenNodeDown", severity="warning"}', value: 1 }

  - name: all targets vanish, and those of another job stay
    interval: 1m
    input_series:
      - { series: 'up{job="tumen", instance="a"}', values: 1 stale }
      - { series: 'up{job="other", instance="b"}', values: 1x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="TumenClusterDown", severity="critical"}', value: 1 }

  - name: a node without a majority
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_partitions_unserved', values: 64x90 }
      - { series: 'tumen_lease_held', values: 0x90 }
      - { series: 'tumen_health', values: 2x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="TumenPartitionsUnserved", severity="critical"}', value: 1 }
          - { labels: '{alertname="TumenLeaseMissing", severity="critical"}', value: 1 }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="TumenPartitionsUnserved", severity="critical"}', value: 1 }
          - { labels: '{alertname="TumenLeaseMissing", severity="critical"}', value: 1 }
          - { labels: '{alertname="TumenDegraded", severity="warning"}', value: 1 }

  - name: faults that need no wait
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_invariant_violations', values: 1x90 }
      - { series: 'tumen_disk_failed', values: 1x90 }
      - { series: 'tumen_node_full', values: 1x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples:
          - { labels: '{alertname="TumenInvariantViolated", severity="critical"}', value: 1 }
          - { labels: '{alertname="TumenDiskFailed", severity="critical"}', value: 1 }
          - { labels: '{alertname="TumenNodeFull", severity="critical"}', value: 1 }

  - name: a disk is slow, and then stalls
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_fsync_seconds_bucket{le="0.25"}', values: 0+90x90 }
      - { series: 'tumen_fsync_seconds_bucket{le="1"}', values: 0+100x90 }
      - { series: 'tumen_fsync_seconds_bucket{le="+Inf"}', values: 0+100x90 }
      - { series: 'tumen_disk_stalled', values: 0x19 1x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="TumenDiskSlow", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - { labels: '{alertname="TumenDiskSlow", severity="warning"}', value: 1 }
          - { labels: '{alertname="TumenDiskStalled", severity="critical"}', value: 1 }

  - name: little room is left
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_capacity_used_ratio', values: 0.81x90 }
      - { series: 'tumen_margin_short', values: 1x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="TumenLimitNear", severity="warning"}', value: 1 }
          - { labels: '{alertname="TumenMarginShort", severity="warning"}', value: 1 }

  - name: actors don't run
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_actors_troubled', values: 1x90 }
      - { series: 'tumen_shards_running', values: 3x90 }
      - { series: 'tumen_shards_wanted', values: 4x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="TumenActorsTroubled", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="TumenActorsTroubled", severity="warning"}', value: 1 }
          - { labels: '{alertname="TumenShardsMissing", severity="warning"}', value: 1 }

  - name: calls fail
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_call_seconds_count{outcome="ok"}', values: 0+980x90 }
      - { series: 'tumen_call_seconds_count{outcome="timeout"}', values: 0+20x90 }
      - { series: 'tumen_calls_failing_ratio', values: 0.5x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="TumenCallsKeepFailing", severity="critical"}', value: 1 }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="TumenCallsKeepFailing", severity="critical"}', value: 1 }
          - { labels: '{alertname="TumenCallsFail", severity="warning"}', value: 1 }

  - name: a message waits, and later one is dead
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_messages_oldest_seconds', values: 301 301 0x10 }
      - { series: 'tumen_messages_dead', values: 0 0 0 1 1 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="TumenMessagesStuck", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="TumenMessagesStuck", severity="warning"}', value: 1 }

  - name: a nightly backup is missing, and then made up
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_backup_age_seconds{instance="a"}', values: 93601+60x9 0+60x9 }
      - { series: 'tumen_backup_age_seconds{instance="b"}', values: 93601+60x9 0+60x9 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="TumenBackupStale", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 10m
        exp_samples: []

  - name: the certificate expires in 13 days
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_certificate_expiry_timestamp_seconds', values: 1123200x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 59m
        exp_samples: []
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="TumenCertificateExpires", severity="warning"}', value: 1 }
