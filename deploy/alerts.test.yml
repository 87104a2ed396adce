# Tests of alerts.yml: promtool test rules alerts.test.yml
# Each case has some series with one sample a minute, and lists all alerts that fire at a time. Each alert needs a case.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy node
    interval: 1m
    input_series:
      - &up { series: 'up{job="tumen", instance="a"}', values: 1x90 }
      - { series: 'tumen_info{cluster="shop", node="a", boot="1"}', values: 1x90 }
      - { series: 'tumen_invariant_violations', values: 0x90 }
      - { series: 'tumen_disk_failed', values: 0x90 }
      - { series: 'tumen_capacity_used_ratio', values: 0.8x90 }
      - { series: 'tumen_actors_troubled', values: 0x90 }
      - { series: 'tumen_shards_running', values: 4x90 }
      - { series: 'tumen_shards_wanted', values: 4x90 }
      - { series: 'tumen_margin_short', values: 0x90 }
      - { series: 'tumen_call_seconds_count{outcome="ok"}', values: 0+1000x90 }
      - { series: 'tumen_call_seconds_count{outcome="rejected"}', values: 0+500x90 }
      - { series: 'tumen_call_seconds_count{outcome="timeout"}', values: 0+10x90 }
      - { series: 'tumen_calls_failing_ratio', values: 0x90 }
      - { series: 'tumen_work_successes_total', values: 0+100x90 }
      - { series: 'tumen_work_failures_total', values: 0+5x90 }
      - { series: 'tumen_work_rejections_total', values: 0+500x90 }
      - { series: 'tumen_fsync_seconds_bucket{le="0.25"}', values: 0+100x90 }
      - { series: 'tumen_fsync_seconds_bucket{le="+Inf"}', values: 0+100x90 }
      - { series: 'tumen_backup_age_seconds', values: 93600x90 }
      - { series: 'tumen_certificate_expiry_timestamp_seconds', values: 2592000x90 }
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: &firing 'group by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: []

  - name: one of two nodes is down
    interval: 1m
    input_series:
      - *up
      - { series: 'up{job="tumen", instance="b"}', values: 0x90 }
      - { series: 'tumen_info{job="tumen", instance="a", cluster="shop"}', values: 1x200 }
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
      - { series: 'tumen_info{job="tumen", instance="a", cluster="shop"}', values: 1 stale _ _ 1 }
      - { series: 'tumen_info{job="tumen", instance="b", cluster="shop"}', values: 1 stale }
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
      - { series: 'tumen_info{job="tumen", instance="a", cluster="shop"}', values: 1 stale }
      - { series: 'up{job="other", instance="b"}', values: 1x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="TumenClusterDown", severity="critical"}', value: 1 }

  - name: no node has ever been scraped
    interval: 1m
    input_series:
      - { series: 'up{job="other", instance="b"}', values: 1x90 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="TumenClusterDown", severity="critical"}', value: 1 }

  - name: a node without a majority
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_health_reasons{instance="a", code="no_lease", status="critical", node=""}', values: 1x90 }
      - { series: 'tumen_health_reasons{instance="a", code="partitions_unserved", status="critical", node=""}', values: 1x90 }
      - { series: 'tumen_health_reasons{instance="a", code="no_leader", status="degraded", node=""}', values: 1x90 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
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
      - { series: 'tumen_health_reasons{instance="a", code="disk_full", status="critical", node="a"}', values: 1x90 }
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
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
      - { series: 'tumen_health_reasons{instance="a", code="disk_stalled", status="degraded", node="a"}', values: _x20 1x10 }
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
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
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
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
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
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
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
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

  - name: messages wait, and later one is dead
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_health_reasons{instance="a", code="messages_stuck", status="degraded", node=""}', values: 1x3 stale }
      - { series: 'tumen_health_reasons{instance="a", code="dead_letters", status="degraded", node=""}', values: _x5 1x10 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="TumenMessagesStuck", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="TumenMessagesStuck", severity="warning"}', value: 1 }

  - name: a restore is interrupted, and then completed
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_health_reasons{instance="a", code="restore_unfinished", status="critical", node=""}', values: 1x4 stale }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="TumenCritical", severity="critical"}', value: 1 }
      - expr: *firing
        eval_time: 5m
        exp_samples: []

  - name: a node is away for a short restart
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_health_reasons{instance="a", code="node_away", status="degraded", node="b"}', values: 1x2 stale }
      - { series: 'tumen_health_reasons{instance="a", code="copies_missing", status="degraded", node=""}', values: 1x2 stale }
      - { series: 'tumen_info{cluster="shop", node="b", boot="1"}', values: 1 stale }
      - { series: 'tumen_info{cluster="shop", node="b", boot="2"}', values: _x3 1x20 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples: []

  - name: a node keeps running after it has left
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_health_reasons{instance="a", code="node_left", status="degraded", node=""}', values: 1x90 }
      - { series: 'tumen_lease_held{instance="a"}', values: 0x90 }
      - { series: 'tumen_partitions_unserved{instance="a"}', values: 64x90 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="TumenNodeLeft", severity="warning"}', value: 1 }

  - name: a node keeps crashing
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_info{cluster="shop", node="b", boot="0"}', values: 1 stale }
      - { series: 'tumen_info{cluster="shop", node="b", boot="1"}', values: _x1 1 stale }
      - { series: 'tumen_info{cluster="shop", node="b", boot="2"}', values: _x2 1 stale }
      - { series: 'tumen_info{cluster="shop", node="b", boot="3"}', values: _x3 1x20 }
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="TumenNodeRestarts", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 14m
        exp_samples: []

  - name: a clock is ahead
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_health_reasons{instance="a", code="clock_skewed", status="degraded", node="b"}', values: 1x90 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="TumenClockSkewed", severity="warning"}', value: 1 }

  - name: calls to one entity fail, and later those to many
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_calls_failing_ratio{role="entity", kind="cart", peer="b"}', values: 0.5x90 }
      - { series: 'tumen_calls_failing_keys{role="entity", kind="cart", peer="b"}', values: 1x19 3x10 }
      - { series: 'tumen_health_reasons{instance="a", code="calls_failing", status="degraded", node=""}', values: 1x90 }
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="TumenKeyKeepsFailing", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - { labels: '{alertname="TumenCallsKeepFailing", severity="critical"}', value: 1 }

  - name: an effect fails for all keys, and recovers
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_work_failing_keys{work="effect", kind="order", method="charge", instance="a"}', values: 3x19 stale }
      - { series: 'tumen_work_failing_keys{work="effect", kind="order", method="charge", instance="b"}', values: 3x19 stale }
      - { series: 'tumen_work_successes_total{work="effect", kind="order", method="charge", instance="a"}', values: 7x19 8+100x20 }
      - { series: 'tumen_work_failures_total{work="effect", kind="order", method="charge", instance="a"}', values: 0+100x19 1900x20 }
      - { series: 'tumen_health_reasons{instance="a", code="work_failing", status="degraded", node=""}', values: 1x19 stale }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
      - { series: 'tumen_info{instance="b", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="TumenWorkStopped", severity="critical"}', value: 1 }
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - { labels: '{alertname="TumenWorkStopped", severity="critical"}', value: 1 }
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: an effect fails for one key, as each node reports
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_work_failing_keys{work="effect", kind="order", method="charge", instance="a"}', values: 1x90 }
      - { series: 'tumen_work_failing_keys{work="effect", kind="order", method="charge", instance="b"}', values: 1x90 }
      - { series: 'tumen_work_failing_keys{work="effect", kind="order", method="charge", instance="c"}', values: 1x90 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
      - { series: 'tumen_info{instance="b", cluster="shop"}', values: 1x200 }
      - { series: 'tumen_info{instance="c", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="TumenWorkFailing", severity="warning"}', value: 1 }

  - name: an effect fails for some keys, and succeeds on another node
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_work_failing_keys{work="effect", kind="order", method="charge", instance="a"}', values: 3x90 }
      - { series: 'tumen_work_successes_total{work="effect", kind="order", method="charge", instance="b"}', values: 0+100x90 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
      - { series: 'tumen_info{instance="b", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="TumenWorkFailing", severity="warning"}', value: 1 }

  - name: half of the attempts of an effect fail
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_work_successes_total{work="effect", kind="order", method="charge", instance="a"}', values: 0+100x90 }
      - { series: 'tumen_work_failures_total{work="effect", kind="order", method="charge", instance="a"}', values: 0+100x90 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples: []
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="TumenWorkOftenFails", severity="warning"}', value: 1 }

  - name: an effect is only rejected, until it succeeds on another node
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_work_rejections_in_a_row{work="effect", kind="order", method="charge", instance="a"}', values: 10+10x90 }
      - { series: 'tumen_work_successes_total{work="effect", kind="order", method="charge", instance="b"}', values: 5x9 6+1x20 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
      - { series: 'tumen_info{instance="b", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="TumenWorkRejected", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 12m
        exp_samples: []

  - name: held effects are forgotten
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_paused{what="effects", name=""}', values: 1x70 stale }
      - { series: 'tumen_messages_oldest_seconds', values: 0+60x70 }
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 59m
        exp_samples: []
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="TumenWorkPaused", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 71m
        exp_samples: []

  - name: a nightly backup is missing, and then made up
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_backup_age_seconds{instance="a"}', values: 93601+60x9 0+60x9 }
      - { series: 'tumen_backup_age_seconds{instance="b"}', values: 93601+60x9 0+60x9 }
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x200 }
      - { series: 'tumen_info{instance="b", cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="TumenBackupStale", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 10m
        exp_samples: []

  - name: a cluster has no backup for 27 hours, and then its first
    interval: 1m
    input_series:
      - { series: 'up{job="tumen", instance="a"}', values: 1x1700 }
      - { series: 'tumen_info{job="tumen", instance="a", cluster="shop"}', values: 1x1700 }
      - { series: 'tumen_backup_age_seconds{job="tumen", instance="a"}', values: _x1620 0+60x80 }
    promql_expr_test:
      - expr: *firing
        eval_time: 25h59m
        exp_samples: []
      - expr: *firing
        eval_time: 26h6m
        exp_samples:
          - { labels: '{alertname="TumenBackupStale", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 27h1m
        exp_samples: []

  - name: the certificate expires in 13 days
    interval: 1m
    input_series:
      - *up
      - { series: 'tumen_certificate_expiry_timestamp_seconds', values: 1123200x90 }
      - { series: 'tumen_info{cluster="shop"}', values: 1x200 }
    promql_expr_test:
      - expr: *firing
        eval_time: 59m
        exp_samples: []
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="TumenCertificateExpires", severity="warning"}', value: 1 }

  - name: one of two clusters in one scrape job dies, and its pods disappear
    interval: 1m
    input_series:
      - { series: 'tumen_info{job="pods", instance="a", cluster="shop"}', values: 1x4 stale }
      - { series: 'tumen_info{job="pods", instance="b", cluster="billing"}', values: 1x90 }
    promql_expr_test:
      - expr: 'group by (alertname, tumen_cluster, namespace) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'group by (alertname, tumen_cluster, namespace) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="TumenClusterDown", tumen_cluster="shop"}', value: 1 }
      - expr: 'group by (alertname, tumen_cluster, namespace) (ALERTS{alertstate="firing"})'
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="TumenClusterDown", tumen_cluster="shop"}', value: 1 }

  - name: a working staging cluster with the same name hides no stop in production
    interval: 1m
    input_series:
      - { series: 'tumen_info{job="pods", namespace="production", instance="a", cluster="eu-1", exported_cluster="shop"}', values: 1x90 }
      - { series: 'tumen_info{job="pods", namespace="staging", instance="b", cluster="eu-1", exported_cluster="shop"}', values: 1x90 }
      - { series: 'tumen_work_failing_keys{job="pods", namespace="production", instance="a", cluster="eu-1", work="effect", kind="order", method="charge"}', values: 3x90 }
      - { series: 'tumen_work_successes_total{job="pods", namespace="staging", instance="b", cluster="eu-1", work="effect", kind="order", method="charge"}', values: 0+100x90 }
    promql_expr_test:
      - expr: 'group by (alertname, tumen_cluster, namespace) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="TumenWorkStopped", namespace="production", tumen_cluster="shop"}', value: 1 }

  - name: a warning lasts until the page that replaces it fires
    interval: 1m
    input_series:
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x90 }
      - { series: 'tumen_work_failing_keys{instance="a", work="effect", kind="order", method="charge"}', values: 1x4 3x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="TumenWorkFailing", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="TumenWorkStopped", severity="critical"}', value: 1 }

  - name: a node in a scrape job with another name is down
    interval: 1m
    input_series:
      - { series: 'up{job="pods", instance="a"}', values: 1x90 }
      - { series: 'up{job="pods", instance="b"}', values: 1 0x90 }
      - { series: 'up{job="pods", instance="not-tumen"}', values: 0x90 }
      - { series: 'tumen_info{job="pods", instance="a", cluster="shop"}', values: 1x90 }
      - { series: 'tumen_info{job="pods", instance="b", cluster="shop"}', values: 1 stale }
    promql_expr_test:
      - expr: 'group by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="TumenNodeDown", instance="b"}', value: 1 }

  - name: pods crash one after the other, and return under new names
    interval: 1m
    input_series:
      - { series: 'tumen_info{instance="b", cluster="shop", node="b"}', values: 1 1 stale }
      - { series: 'tumen_info{instance="c", cluster="shop", node="c"}', values: _ 1 1 stale }
      - { series: 'tumen_info{instance="d", cluster="shop", node="d"}', values: _ _ 1x90 }
      - { series: 'tumen_node_lost{instance="b", node="a", boot="1"}', values: _ 1 stale }
      - { series: 'tumen_node_lost{instance="c", node="b", boot="2"}', values: _ _ 1 stale }
      - { series: 'tumen_node_lost{instance="d", node="c", boot="3"}', values: _x3 1x9 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="TumenNodeRestarts", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 15m
        exp_samples: []

  - name: schedules fail through a restart of all nodes, and later succeed
    interval: 1m
    input_series:
      - { series: 'tumen_info{instance="a", cluster="shop"}', values: 1x4 stale 1x20 }
      - { series: 'tumen_health_reasons{instance="a", code="no_plan"}', values: _x6 1 stale }
      - { series: 'tumen_work_failing_keys{work="schedule", kind="report", instance="a"}', values: 1x4 stale _ 1x3 stale }
      - { series: 'tumen_work_failing_keys{work="schedule", kind="feed", instance="a"}', values: 3x4 stale _ 3x3 stale }
    promql_expr_test:
      - expr: &work 'group by (alertname, kind) (ALERTS{alertstate="firing", alertname=~"TumenWork.*"})'
        eval_time: 5m
        exp_samples: &both
          - { labels: '{alertname="TumenWorkFailing", kind="report"}', value: 1 }
          - { labels: '{alertname="TumenWorkStopped", kind="feed"}', value: 1 }
      - { expr: *work, eval_time: 7m, exp_samples: *both }
      - { expr: *work, eval_time: 11m, exp_samples: [] }
