# Prometheus alert rules for Tidewater. docs/runbook.md has an entry for each alert.
#
# Scrape each cluster as one job whose name starts with "tidewater". The rules group by job.
# After a change, run: promtool test rules alerts.test.yml
groups:
  - name: tidewater-availability
    rules:
      # The other critical alerts need the metrics of a running node.
      - alert: TidewaterClusterDown
        expr: max by (job) (up{job=~"tidewater.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape any node of {{ $labels.job }}."
          runbook: docs/runbook.md#tidewaterclusterdown

      - alert: TidewaterNodeDown
        expr: max by (job, peer) (tidewater_peer_up) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No other node can reach {{ $labels.peer }}."
          runbook: docs/runbook.md#tidewaternodedown

      - alert: TidewaterPartition
        expr: |
          min by (job, peer) (tidewater_peer_up) == 0
          and max by (job, peer) (tidewater_peer_up) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Some nodes can reach {{ $labels.peer }} and others cannot."
          runbook: docs/runbook.md#tidewaterpartition

      - alert: TidewaterScrapeFailing
        expr: up{job=~"tidewater.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook: docs/runbook.md#tidewaterscrapefailing

      - alert: TidewaterNodeFencedSoon
        expr: min by (job, peer) (tidewater_peer_fenced_in_seconds) < 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} will be fenced in {{ $value | humanizeDuration }}."
          runbook: docs/runbook.md#tidewaternodefencedsoon

      - alert: TidewaterNodeFenced
        expr: max by (job, peer) (tidewater_peer_fenced) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.peer }} was down for too long and is fenced."
          runbook: docs/runbook.md#tidewaternodefenced

      - alert: TidewaterWrongLayout
        expr: tidewater_layout_outvoted == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses requests because its layout differs."
          runbook: docs/runbook.md#tidewaterwronglayout

      - alert: TidewaterCopiesMissing
        expr: max by (job) (tidewater_copies_missing) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has fewer members than replicas, so every key lacks copies."
          runbook: docs/runbook.md#tidewatercopiesmissing

  - name: tidewater-requests
    rules:
      - alert: TidewaterRequestsFailing
        expr: |
          sum by (job, instance) (rate(tidewater_answers_total{answer=~"NOREPLICAS|TIMEOUT|STOREFAILED|CLOCKAHEAD|OUTOFSERVICE"}[2m]))
            / sum by (job, instance) (rate(tidewater_answers_total[2m])) > 0.01
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests at {{ $labels.instance }} fail."
          runbook: docs/runbook.md#tidewaterrequestsfailing

      - alert: TidewaterOverloaded
        expr: |
          sum by (job, instance) (rate(tidewater_answers_total{answer="OVERLOADED"}[2m]))
            / sum by (job, instance) (rate(tidewater_answers_total[2m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanizePercentage }} of its requests as overloaded."
          runbook: docs/runbook.md#tidewateroverloaded

      - alert: TidewaterSlowRequests
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(tidewater_request_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of requests at {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: docs/runbook.md#tidewaterslowrequests

      - alert: TidewaterDegradedQuorums
        expr: sum by (job) (rate(tidewater_achieved_consistency_total{degraded="true", level!="any"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Quorums depend on fallback nodes, so reads may miss acknowledged writes."
          runbook: docs/runbook.md#tidewaterdegradedquorums

  - name: tidewater-storage
    rules:
      - alert: TidewaterStoreFailed
        expr: tidewater_fenced == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} serves no data."
          runbook: docs/runbook.md#tidewaterstorefailed

      - alert: TidewaterLaneStuck
        expr: tidewater_lanes_silent > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Part of {{ $labels.instance }} does not respond."
          runbook: docs/runbook.md#tidewaterlanestuck

      - alert: TidewaterDiskFilling
        expr: |
          tidewater_disk_free_bytes < 4 * tidewater_disk_needed_bytes
          or predict_linear(tidewater_disk_free_bytes[1h], 6 * 3600) < tidewater_disk_needed_bytes
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is filling up."
          runbook: docs/runbook.md#tidewaterdiskfilling

      - alert: TidewaterDiskFull
        expr: tidewater_disk_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes because its disk is nearly full."
          runbook: docs/runbook.md#tidewaterdiskfull

      - alert: TidewaterWriteStalls
        expr: rate(tidewater_store_write_stall_seconds_total[5m]) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes at {{ $labels.instance }} wait for compaction {{ $value | humanizePercentage }} of the time."
          runbook: docs/runbook.md#tidewaterwritestalls

      - alert: TidewaterScrubFindings
        expr: increase(tidewater_scrub_findings_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A scrub on {{ $labels.instance }} found replicas that differ."
          runbook: docs/runbook.md#tidewaterscrubfindings

      - alert: TidewaterBackupOverdue
        expr: |
          tidewater_backup_last_success_age_seconds > 2 * tidewater_backup_interval_seconds
          and tidewater_backup_interval_seconds > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last complete backup at {{ $labels.instance }} is {{ $value | humanizeDuration }} old."
          runbook: docs/runbook.md#tidewaterbackupoverdue

  - name: tidewater-replication
    rules:
      - alert: TidewaterReplicaBehind
        expr: |
          min_over_time(tidewater_behind[5m]) > 10000
          and deriv(tidewater_behind[10m]) >= 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value | humanize }} writes and is not catching up."
          runbook: docs/runbook.md#tidewaterreplicabehind

      - alert: TidewaterHintsFilling
        expr: tidewater_hints_fullest_lane_permille > 800
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has nearly used up its space for hints."
          runbook: docs/runbook.md#tidewaterhintsfilling

      - alert: TidewaterGarbageCollectionBlocked
        expr: tidewater_garbage_held_seconds > 6 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not been able to drop tombstones for {{ $value | humanizeDuration }}."
          runbook: docs/runbook.md#tidewatergarbagecollectionblocked

      - alert: TidewaterLayoutChangeStuck
        expr: |
          tidewater_layout_phase > 0
          and on (job) sum by (job) (changes(tidewater_layout_partitions_left[15m]) + changes(tidewater_layout_phase[15m])) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The layout change makes no progress at {{ $labels.instance }}."
          runbook: docs/runbook.md#tidewaterlayoutchangestuck

  - name: tidewater-machine
    rules:
      - alert: TidewaterPacketLoss
        expr: rate(tidewater_peer_packets_lost_total[5m]) / rate(tidewater_peer_packets_sent_total[5m]) > 0.02
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} loses {{ $value | humanizePercentage }} of its packets to {{ $labels.peer }}."
          runbook: docs/runbook.md#tidewaterpacketloss

      - alert: TidewaterClockSkew
        expr: |
          abs(tidewater_wall_clock_seconds - tidewater_time_seconds) > 0.25
          or increase(tidewater_clock_ahead_refused_total[5m]) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} disagrees with the other nodes."
          runbook: docs/runbook.md#tidewaterclockskew

      - alert: TidewaterCertificateExpiring
        expr: |
          tidewater_certificate_left_seconds < 30 * 86400
          unless tidewater_certificate_left_seconds >= tidewater_certificate_lifetime_seconds / 4
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/runbook.md#tidewatercertificateexpiring

      - alert: TidewaterFileDescriptorsLow
        expr: |
          process_open_fds / process_max_fds > 0.8
          and on (job, instance) tidewater_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          runbook: docs/runbook.md#tidewaterfiledescriptorslow

      - alert: TidewaterUpgradeNotFinalized
        expr: |
          max by (job) (tidewater_cluster_version) < min by (job) (tidewater_cluster_version_max)
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "The cluster {{ $labels.job }} runs at version {{ $value }}, although its nodes support a later one."
          runbook: docs/runbook.md#tidewaterupgradenotfinalized
