# Alert rules for Prometheus. They work under any job name, and for any number of clusters.
# Each runbook_url is relative to tumen's source. To link to your copy, run: sed -i 's|url: docs/|url: https://HOST/tumen/docs/|' alerts.yml
# After a change, run: promtool test rules alerts.test.yml
groups:
  - name: tumen
    rules:
      # Two nodes belong to one cluster if they have the same cluster name, here `tumen_cluster`, and their scrape targets have the
      # same `job`, `namespace` and `cluster`. If a target has its own label `cluster`, Prometheus renames that of `tumen_info`.
      - record: tumen:nodes
        expr: >-
          group by (job, namespace, cluster, tumen_cluster, instance) (label_replace(
          label_replace(tumen_info, "tumen_cluster", "$1", "cluster", "(.+)"), "tumen_cluster", "$1", "exported_cluster", "(.+)"))
      - record: tumen:clusters
        expr: group by (job, namespace, cluster, tumen_cluster) (tumen:nodes)
      - record: tumen:lost_nodes
        expr: group by (job, namespace, cluster, tumen_cluster, node, boot) (tumen_node_lost * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
      # As in the other metrics, `cluster` is only the target's label here.
      - record: tumen:serving_clusters
        expr: >-
          group by (job, namespace, cluster, tumen_cluster) (label_replace(tumen_info, "cluster", "", "exported_cluster", "")
          * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes
          unless on (job, namespace, instance) tumen_health_reasons{code=~"no_lease|no_plan|not_member"})
      # Such a cluster can't report its failing work. The alerts about that work keep firing, so that a restart doesn't resolve them.
      - record: tumen:silent_clusters
        expr: max_over_time(tumen:serving_clusters[1d]) unless tumen:serving_clusters
      # The other critical rules work only while a node responds. This rule also fires if the scrape targets have disappeared.
      # It remembers a cluster for a day, so silence it when you shut a cluster down for good.
      - alert: TumenClusterDown
        expr: >-
          (max_over_time(tumen:clusters[1d]) unless tumen:clusters)
          or on () absent(tumen:clusters)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ with $labels.tumen_cluster }}the cluster {{ . }}{{ else }}any cluster{{ end }} responds to scrapes. Run tumen status, and start the nodes or repair the scrape configuration."
          runbook_url: docs/operations/runbooks.md#tumenclusterdown
      - alert: TumenLeaseMissing
        expr: tumen_health_reasons{code=~"no_lease|no_plan|not_member"}
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not serving any requests ({{ $labels.code }}). Run tumen doctor on another node."
          runbook_url: docs/operations/runbooks.md#tumenleasemissing
      - alert: TumenPartitionsUnserved
        expr: tumen_health_reasons{code=~"partitions_unserved|partitions_lost"}
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Requests through {{ $labels.instance }} fail ({{ $labels.code }}). Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenpartitionsunserved
      - alert: TumenDiskFailed
        expr: tumen_disk_failed == 1
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk. Read its log, and run tumen doctor on another node."
          runbook_url: docs/operations/runbooks.md#tumendiskfailed
      - alert: TumenDiskStalled
        expr: max by (job, namespace, cluster, tumen_cluster, node) (tumen_health_reasons{code="disk_stalled"} * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Writes to the disk of {{ $labels.node }} hang. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumendiskstalled
      - alert: TumenNodeFull
        expr: max by (job, namespace, cluster, tumen_cluster, node, code) (tumen_health_reasons{code=~"disk_full|memory_full"} * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node }} has no space for more data ({{ $labels.code }}). Run tumen status."
          runbook_url: docs/operations/runbooks.md#tumennodefull
      # Covers every critical health reason that has no rule of its own, including reasons that a later version adds.
      - alert: TumenCritical
        expr: max by (job, namespace, cluster, tumen_cluster, code, node) (tumen_health_reasons{status="critical", code!~"no_lease|no_plan|not_member|partitions_unserved|partitions_lost|disk_stalled|disk_full|memory_full"} * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster is critical: {{ $labels.code }}{{ with $labels.node }} on {{ . }}{{ end }}. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumencritical
      - alert: TumenInvariantViolated
        expr: tumen_invariant_violations > 0
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found a bug in tumen. Run tumen doctor, save GET /invariants and the logs, and report it."
          runbook_url: docs/operations/runbooks.md#tumeninvariantviolated
      - alert: TumenCallsKeepFailing
        expr: tumen_calls_failing_ratio > 0 unless tumen_calls_failing_keys < 3
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Calls from {{ $labels.instance }} to the kind {{ $labels.kind }}{{ with $labels.peer }} on {{ . }}{{ end }} keep failing. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumencallskeepfailing
      - alert: TumenWorkStopped
        expr: >-
          max by (job, namespace, cluster, tumen_cluster, work, kind, method) (tumen_work_failing_keys * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes) >= 3
          unless sum by (job, namespace, cluster, tumen_cluster, work, kind, method) (increase(tumen_work_successes_total[2m]) * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes) > 0
          or group by (job, namespace, cluster, tumen_cluster, work, kind, method) (ALERTS{alertname="TumenWorkStopped", alertstate="firing"})
          and on (job, namespace, cluster, tumen_cluster) max_over_time(tumen:silent_clusters[1m])
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.work }} {{ $labels.kind }}{{ with $labels.method }}.{{ . }}{{ end }} is failing for several keys, and reports no success. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenworkstopped
      - alert: TumenWorkFailing
        expr: >-
          (max by (job, namespace, cluster, tumen_cluster, work, kind, method) (tumen_work_failing_keys * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
          or group by (job, namespace, cluster, tumen_cluster, work, kind, method) (ALERTS{alertname="TumenWorkFailing", alertstate="firing"})
          and on (job, namespace, cluster, tumen_cluster) max_over_time(tumen:silent_clusters[1m]))
          unless on (job, namespace, cluster, tumen_cluster, work, kind, method) ALERTS{alertname="TumenWorkStopped", alertstate="firing"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.work }} {{ $labels.kind }}{{ with $labels.method }}.{{ . }}{{ end }} keeps failing. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenworkfailing
      - alert: TumenWorkOftenFails
        expr: >-
          sum by (job, namespace, cluster, tumen_cluster, work, kind, method) (rate(tumen_work_failures_total[5m]) * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
          > 0.1 * sum by (job, namespace, cluster, tumen_cluster, work, kind, method) (rate(tumen_work_successes_total[5m]) * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
          unless on (job, namespace, cluster, tumen_cluster, kind) max by (job, namespace, cluster, tumen_cluster, kind) (tumen_work_failing_keys * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.work }} {{ $labels.kind }}{{ with $labels.method }}.{{ . }}{{ end }} fails more than once for every ten successes. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenworkoftenfails
      - alert: TumenWorkRejected
        expr: >-
          max by (job, namespace, cluster, tumen_cluster, work, kind, method) (tumen_work_rejections_in_a_row * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
          unless sum by (job, namespace, cluster, tumen_cluster, work, kind, method) (increase(tumen_work_successes_total[2m]) * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Each run of the {{ $labels.work }} {{ $labels.kind }}{{ with $labels.method }}.{{ . }}{{ end }} is rejected. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenworkrejected
      - alert: TumenWorkPaused
        expr: max by (job, namespace, cluster, tumen_cluster, what, name) (tumen_paused * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "An operator has paused {{ $labels.what }}{{ with $labels.name }} {{ . }}{{ end }} for over an hour. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenworkpaused
      - alert: TumenKeyKeepsFailing
        expr: max by (job, namespace, cluster, tumen_cluster, role, kind) ((tumen_calls_failing_keys < 3) * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Calls for one or two keys of the kind {{ $labels.kind }} keep failing. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenkeykeepsfailing
      - alert: TumenCallsFail
        expr: sum without (outcome) (rate(tumen_call_seconds_count{outcome!~"ok|rejected"}[5m])) / sum without (outcome) (rate(tumen_call_seconds_count[5m])) > 0.01
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 1 % of the calls from {{ $labels.instance }} fail. Run tumen doctor and tumen top."
          runbook_url: docs/operations/runbooks.md#tumencallsfail
      - alert: TumenMessagesStuck
        expr: max by (job, namespace, cluster, tumen_cluster, code) (tumen_health_reasons{code=~"messages_stuck|dead_letters|projection_stuck"} * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "Sent messages, effects or projections are not being processed ({{ $labels.code }}). Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenmessagesstuck
      - alert: TumenActorsTroubled
        expr: tumen_actors_troubled > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Actors of the kind {{ $labels.kind }} have a problem ({{ $labels.trouble }}), as {{ $labels.instance }} reports. Run tumen actors."
          runbook_url: docs/operations/runbooks.md#tumenactorstroubled
      - alert: TumenShardsMissing
        expr: max by (job, namespace, cluster, tumen_cluster, set) ((tumen_shards_wanted - tumen_shards_running) * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Shards of the set {{ $labels.set }} are not running. Run tumen shards show {{ $labels.set }}."
          runbook_url: docs/operations/runbooks.md#tumenshardsmissing
      - alert: TumenNodeDown
        expr: >-
          up == 0 and on (job, namespace, instance) max_over_time(tumen:nodes[1d])
          or up{job="tumen"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not respond to scrapes. Run tumen nodes."
          runbook_url: docs/operations/runbooks.md#tumennodedown
      # The label `boot` changes each time a node's process restarts. A pod returns under a new name, so its peers count its crashes.
      - alert: TumenNodeRestarts
        expr: >-
          count by (job, namespace, cluster, tumen_cluster, node) (count_over_time(tumen_info[10m]) * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes) >= 4
          or on (job, namespace, tumen_cluster) count by (job, namespace, cluster, tumen_cluster) (max_over_time(tumen:lost_nodes[5m])) >= 3
        for: 0s
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.node }}{{ . }} has restarted{{ else }}Nodes of {{ $labels.tumen_cluster }} have crashed{{ end }} at least three times in 15 minutes. Run tumen doctor, and read the end of the last log."
          runbook_url: docs/operations/runbooks.md#tumennoderestarts
      - alert: TumenNodeLeft
        expr: tumen_health_reasons{code="node_left"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has left the cluster, but is still running. Stop its process, and check with tumen nodes."
          runbook_url: docs/operations/runbooks.md#tumennodeleft
      - alert: TumenClockSkewed
        expr: max by (job, namespace, cluster, tumen_cluster, node) (tumen_health_reasons{code="clock_skewed"} * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.node }} differs from those of the other nodes. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenclockskewed
      # Covers all other health reasons that have no rule of their own.
      - alert: TumenDegraded
        expr: max by (job, namespace, cluster, tumen_cluster, code, node) (tumen_health_reasons{status="degraded", code!~"actor_.*|calls_failing|clock_skewed|dead_letters|disk_full|disk_stalled|memory_full|messages_stuck|node_left|projection_stuck|work_failing"} * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The cluster is degraded: {{ $labels.code }}{{ with $labels.node }} on {{ . }}{{ end }}. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumendegraded
      - alert: TumenMarginShort
        expr: tumen_margin_short == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports that the cluster tolerates fewer failures than its nodes would allow, or fewer than before it lost a node. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenmarginshort
      - alert: TumenLimitNear
        expr: tumen_capacity_used_ratio > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has used more than 80 % of the limit {{ $labels.limit }}. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumenlimitnear
      - alert: TumenDiskSlow
        expr: histogram_quantile(0.99, rate(tumen_fsync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Commits to the disk of {{ $labels.instance }} take longer than 250 ms. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumendiskslow
      # The age doesn't exist until the first backup, so a cluster that was already there 26 hours ago must have one.
      # Remove this rule if you take no backups.
      - alert: TumenBackupStale
        expr: >-
          min by (job, namespace, cluster, tumen_cluster) (tumen_backup_age_seconds * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes) > 26 * 3600
          or (tumen:serving_clusters and max_over_time(tumen:serving_clusters[1d] offset 26h)
          unless on (job, namespace, cluster, tumen_cluster) (tumen_backup_age_seconds * on (job, namespace, instance) group_left (tumen_cluster) tumen:nodes))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cluster {{ $labels.tumen_cluster }} has had no complete backup for 26 hours. Run tumen backup DIR, and check the nightly job."
          runbook_url: docs/operations/runbooks.md#tumenbackupstale
      - alert: TumenCertificateExpires
        expr: tumen_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} or of its certificate authority expires within 14 days. Run tumen doctor."
          runbook_url: docs/operations/runbooks.md#tumencertificateexpires
