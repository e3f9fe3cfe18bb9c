# Unit tests of alerts.yml: promtool test rules alerts.test.yml
#
# Each test checks that no alert fires at an early time, and that exactly one fires at a later time.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: TidewaterClusterDown
    interval: 1m
    input_series:
      - {series: 'up{job="tidewater", instance="n1"}', values: 0x13}
      - {series: 'up{job="tidewater", instance="n2"}', values: 1x2 0x10}
      - {series: 'up{job="other", instance="db"}', values: 0x13}
    promql_expr_test:
      # TidewaterScrapeFailing fires too, as a warning.
      - {expr: &critical 'sum without (alertstate) (ALERTS{alertstate="firing", severity="critical"})', eval_time: 3m, exp_samples: []}
      - expr: *critical
        eval_time: 5m
        exp_samples: [{labels: '{alertname="TidewaterClusterDown", severity="critical", job="tidewater"}', value: 1}]

  - name: TidewaterNodeDown
    interval: 1m
    input_series:
      - {series: 'tidewater_peer_up{job="tidewater", instance="n1", peer="n3"}', values: 1x2 0x10}
      - {series: 'tidewater_peer_up{job="tidewater", instance="n2", peer="n3"}', values: 1x2 0x10}
      - {series: 'tidewater_peer_up{job="tidewater", instance="n1", peer="n2"}', values: 1x13}
    promql_expr_test:
      - {expr: &firing 'sum without (job, alertstate) (ALERTS{alertstate="firing"})', eval_time: 3m, exp_samples: []}
      - expr: *firing
        eval_time: 4m
        exp_samples: [{labels: '{alertname="TidewaterNodeDown", severity="critical", peer="n3"}', value: 1}]
    alert_rule_test:
      - alertname: TidewaterNodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: tidewater, peer: n3, severity: critical}
            exp_annotations: {summary: No other node can reach n3., runbook: "docs/runbook.md#tidewaternodedown"}

  - name: TidewaterPartition
    interval: 1m
    input_series:
      - {series: 'tidewater_peer_up{job="tidewater", instance="n1", peer="n3"}', values: 1x2 0x10}
      - {series: 'tidewater_peer_up{job="tidewater", instance="n2", peer="n3"}', values: 1x13}
    promql_expr_test:
      - {expr: *firing, eval_time: 3m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="TidewaterPartition", severity="critical", peer="n3"}', value: 1}]

  - name: TidewaterScrapeFailing
    interval: 1m
    input_series:
      - {series: 'up{job="tidewater", instance="n1"}', values: 1x2 0x10}
      - {series: 'up{job="tidewater", instance="n2"}', values: 1x13}
    promql_expr_test:
      - {expr: *firing, eval_time: 3m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="TidewaterScrapeFailing", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterNodeFencedSoon
    interval: 1m
    input_series:
      - {series: 'tidewater_peer_fenced_in_seconds{job="tidewater", instance="n1", peer="n3"}', values: 86700-60x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="TidewaterNodeFencedSoon", severity="warning", peer="n3"}', value: 1}]

  - name: TidewaterNodeFenced
    interval: 1m
    input_series:
      - {series: 'tidewater_peer_fenced{job="tidewater", instance="n1", peer="n3"}', values: 0x2 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="TidewaterNodeFenced", severity="critical", peer="n3"}', value: 1}]

  - name: TidewaterWrongLayout
    interval: 1m
    input_series:
      - {series: 'tidewater_layout_outvoted{job="tidewater", instance="n1"}', values: 0x2 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="TidewaterWrongLayout", severity="critical", instance="n1"}', value: 1}]

  - name: TidewaterCopiesMissing
    interval: 1m
    input_series:
      - {series: 'tidewater_copies_missing{job="tidewater", instance="n1"}', values: 0x2 2x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="TidewaterCopiesMissing", severity="critical"}', value: 1}]

  - name: TidewaterRequestsFailing
    interval: 1m
    input_series:
      - {series: 'tidewater_answers_total{job="tidewater", instance="n1", answer="OK"}', values: 0+1000x20}
      - {series: 'tidewater_answers_total{job="tidewater", instance="n1", answer="WRONGTYPE"}', values: 0+500x20}
      - {series: 'tidewater_answers_total{job="tidewater", instance="n1", answer="TIMEOUT"}', values: 0x5 100+100x14}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="TidewaterRequestsFailing", severity="critical", instance="n1"}', value: 1}]

  - name: TidewaterOverloaded
    interval: 1m
    input_series:
      - {series: 'tidewater_answers_total{job="tidewater", instance="n1", answer="OK"}', values: 0+1000x20}
      - {series: 'tidewater_answers_total{job="tidewater", instance="n1", answer="OVERLOADED"}', values: 0x5 100+100x14}
    promql_expr_test:
      - {expr: *firing, eval_time: 8m, exp_samples: []}
      - expr: *firing
        eval_time: 14m
        exp_samples: [{labels: '{alertname="TidewaterOverloaded", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterSlowRequests
    interval: 1m
    input_series:
      - {series: 'tidewater_request_duration_seconds_bucket{job="tidewater", instance="n1", le="0.25"}', values: 0+100x15 1550+50x20}
      - {series: 'tidewater_request_duration_seconds_bucket{job="tidewater", instance="n1", le="0.5"}', values: 0+100x36}
      - {series: 'tidewater_request_duration_seconds_bucket{job="tidewater", instance="n1", le="+Inf"}', values: 0+100x36}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="TidewaterSlowRequests", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterDegradedQuorums
    interval: 1m
    input_series:
      - {series: 'tidewater_achieved_consistency_total{job="tidewater", instance="n1", degraded="false"}', values: 0+100x40}
      - {series: 'tidewater_achieved_consistency_total{job="tidewater", instance="n1", degraded="true"}', values: 0x15 10+10x24}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="TidewaterDegradedQuorums", severity="warning"}', value: 1}]

  - name: TidewaterStoreFailed
    interval: 1m
    input_series:
      - {series: 'tidewater_fenced{job="tidewater", instance="n1"}', values: 0x2 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="TidewaterStoreFailed", severity="critical", instance="n1"}', value: 1}]

  - name: TidewaterLaneStuck
    interval: 1m
    input_series:
      - {series: 'tidewater_lanes_silent{job="tidewater", instance="n1"}', values: 0 1 0 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 3m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="TidewaterLaneStuck", severity="critical", instance="n1"}', value: 1}]

  - name: TidewaterDiskFilling
    interval: 1m
    input_series:
      - {series: 'tidewater_disk_free_bytes{job="tidewater", instance="n1"}', values: 100000x60 99500-500x100}
      - {series: 'tidewater_disk_needed_bytes{job="tidewater", instance="n1"}', values: 1000x161}
    promql_expr_test:
      - {expr: *firing, eval_time: 60m, exp_samples: []}
      - expr: *firing
        eval_time: 150m
        exp_samples: [{labels: '{alertname="TidewaterDiskFilling", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterDiskFull
    interval: 1m
    input_series:
      - {series: 'tidewater_disk_low{job="tidewater", instance="n1"}', values: 0x2 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="TidewaterDiskFull", severity="critical", instance="n1"}', value: 1}]

  - name: TidewaterWriteStalls
    interval: 1m
    input_series:
      - {series: 'tidewater_store_write_stall_seconds_total{job="tidewater", instance="n1"}', values: 0+1x15 45+30x24}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="TidewaterWriteStalls", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterScrubFindings
    interval: 1m
    input_series:
      - {series: 'tidewater_scrub_findings_total{job="tidewater", instance="n1"}', values: 0x5 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - expr: *firing
        eval_time: 7m
        exp_samples: [{labels: '{alertname="TidewaterScrubFindings", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterBackupOverdue
    interval: 1m
    input_series:
      - {series: 'tidewater_backup_last_success_age_seconds{job="tidewater", instance="n1"}', values: 6600+60x30}
      - {series: 'tidewater_backup_interval_seconds{job="tidewater", instance="n1"}', values: 3600x30}
      - {series: 'tidewater_backup_last_success_age_seconds{job="tidewater", instance="n2"}', values: 90000+60x30}
      - {series: 'tidewater_backup_interval_seconds{job="tidewater", instance="n2"}', values: 0x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="TidewaterBackupOverdue", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterReplicaBehind
    interval: 1m
    input_series:
      - {series: 'tidewater_behind{job="tidewater", instance="n1"}', values: 0x5 20000+100x40}
      - {series: 'tidewater_behind{job="tidewater", instance="n2"}', values: 900000-10000x46}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 40m
        exp_samples: [{labels: '{alertname="TidewaterReplicaBehind", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterHintsFilling
    interval: 1m
    input_series:
      - {series: 'tidewater_hints_fullest_lane_permille{job="tidewater", instance="n1"}', values: 700+20x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="TidewaterHintsFilling", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterGarbageCollectionBlocked
    interval: 1m
    input_series:
      - {series: 'tidewater_garbage_held_seconds{job="tidewater", instance="n1"}', values: 21300+60x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="TidewaterGarbageCollectionBlocked", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterLayoutChangeStuck
    interval: 1m
    input_series:
      - {series: 'tidewater_layout_phase{job="tidewater", instance="n1"}', values: 1x100}
      - {series: 'tidewater_layout_partitions_left{job="tidewater", instance="n1"}', values: 100-1x50 50x49}
    promql_expr_test:
      - {expr: *firing, eval_time: 60m, exp_samples: []}
      - expr: *firing
        eval_time: 85m
        exp_samples: [{labels: '{alertname="TidewaterLayoutChangeStuck", severity="warning", instance="n1"}', value: 1}]

  - name: TidewaterPacketLoss
    interval: 1m
    input_series:
      - {series: 'tidewater_peer_packets_sent_total{job="tidewater", instance="n1", peer="n2"}', values: 0+1000x40}
      - {series: 'tidewater_peer_packets_lost_total{job="tidewater", instance="n1", peer="n2"}', values: 0+1x15 115+100x24}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="TidewaterPacketLoss", severity="warning", instance="n1", peer="n2"}', value: 1}]

  - name: TidewaterClockSkew
    interval: 1m
    input_series:
      - {series: 'tidewater_wall_clock_seconds{job="tidewater", instance="n1"}', values: 0.1+60x5 362+60x10}
      - {series: 'tidewater_time_seconds{job="tidewater", instance="n1"}', values: 0+60x16}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - expr: *firing
        eval_time: 9m
        exp_samples: [{labels: '{alertname="TidewaterClockSkew", severity="warning", instance="n1"}', value: 1}]

  # A certificate for one day raises the alert only in its last six hours, and one for 825 days in its last 30 days.
  - name: TidewaterCertificateExpiring
    interval: 1m
    input_series:
      - {series: 'tidewater_certificate_left_seconds{job="tidewater", instance="n1"}', values: 28800x15 21000x15}
      - {series: 'tidewater_certificate_lifetime_seconds{job="tidewater", instance="n1"}', values: 86400x31}
      - {series: 'tidewater_certificate_left_seconds{job="tidewater", instance="n2"}', values: 2592000x15 2505600x15}
      - {series: 'tidewater_certificate_lifetime_seconds{job="tidewater", instance="n2"}', values: 71280000x31}
      # A series without a lifetime gets the 30 days.
      - {series: 'tidewater_certificate_left_seconds{job="tidewater", instance="n3"}', values: 2592000x15 2505600x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 27m
        exp_samples:
          - {labels: '{alertname="TidewaterCertificateExpiring", severity="warning", instance="n1"}', value: 1}
          - {labels: '{alertname="TidewaterCertificateExpiring", severity="warning", instance="n2"}', value: 1}
          - {labels: '{alertname="TidewaterCertificateExpiring", severity="warning", instance="n3"}', value: 1}

  - name: TidewaterFileDescriptorsLow
    interval: 1m
    input_series:
      - {series: 'process_open_fds{job="tidewater", instance="n1"}', values: 700+20x15}
      - {series: 'process_max_fds{job="tidewater", instance="n1"}', values: 1000x15}
      - {series: 'tidewater_info{job="tidewater", instance="n1"}', values: 1x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="TidewaterFileDescriptorsLow", severity="warning", instance="n1"}', value: 1}]

  # n2 runs the old release for the first 25 hours.
  - name: TidewaterUpgradeNotFinalized
    interval: 5m
    input_series:
      - {series: 'tidewater_cluster_version{job="tidewater", instance="n1"}', values: 8x601}
      - {series: 'tidewater_cluster_version_max{job="tidewater", instance="n1"}', values: 9x601}
      - {series: 'tidewater_cluster_version_max{job="tidewater", instance="n2"}', values: 8x300 9x300}
    promql_expr_test:
      - {expr: *firing, eval_time: 48h, exp_samples: []}
      - expr: *firing
        eval_time: 50h
        exp_samples: [{labels: '{alertname="TidewaterUpgradeNotFinalized", severity="warning"}', value: 1}]
