# Cases for `promtool test rules`. Each has two Kindred clusters in one Prometheus. The alert must fire for the one in
# the namespace `failing`, not before its time, and never for the one in `healthy`.
rule_files:
  - ../../deploy/helm/kindred/files/alerts.yaml
evaluation_interval: 1m
tests:
  # One node that is cut off is no lost quorum.
  - name: KindredShardWithoutQuorum
    interval: 1m
    input_series:
      - series: 'kindred_replica_shards_without_quorum{namespace="failing", instance="a"}'
        values: 0x4 1x25
      - series: 'kindred_replica_shards_without_quorum{namespace="failing", instance="b"}'
        values: 0x4 1x25
      - series: 'kindred_replica_shards_without_quorum{namespace="healthy", instance="a"}'
        values: 0x4 1x25
      - series: 'kindred_replica_shards_without_quorum{namespace="healthy", instance="b"}'
        values: 0x30
    alert_rule_test:
      - {alertname: KindredShardWithoutQuorum, eval_time: 5m, exp_alerts: []}
      - alertname: KindredShardWithoutQuorum
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing}
            exp_annotations:
              summary: A shard has no quorum, so its accounts cannot link or unlink.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredshardwithoutquorum

  # A cluster that was scaled down is still reachable.
  - name: KindredClusterUnreachable
    interval: 1m
    input_series:
      - series: 'kindred_node_ready{namespace="failing", instance="a"}'
        values: 1x4 stale
      - series: 'kindred_node_ready{namespace="failing", instance="b"}'
        values: 1x4 stale
      - series: 'kindred_node_ready{namespace="healthy", instance="a"}'
        values: 1x4 stale
      - series: 'kindred_node_ready{namespace="healthy", instance="b"}'
        values: 1x30
    alert_rule_test:
      - {alertname: KindredClusterUnreachable, eval_time: 6m, exp_alerts: []}
      - alertname: KindredClusterUnreachable
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing}
            exp_annotations:
              summary: No node of the cluster can be scraped.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredclusterunreachable

  # Neither a restart nor a target that is not Kindred counts.
  - name: KindredProcessDown
    interval: 1m
    input_series:
      - series: 'up{namespace="failing", instance="a"}'
        values: 1x4 0x25
      - series: 'kindred_process_build_info{namespace="failing", instance="a"}'
        values: 1x4 stale
      - series: 'up{namespace="failing", instance="other"}'
        values: 0x30
      - series: 'up{namespace="healthy", instance="a"}'
        values: 1x4 0 0 1x23
      - series: 'kindred_process_build_info{namespace="healthy", instance="a"}'
        values: 1x30
      - series: 'up{namespace="healthy", instance="other"}'
        values: 0x30
    alert_rule_test:
      - {alertname: KindredProcessDown, eval_time: 8m, exp_alerts: []}
      - alertname: KindredProcessDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations:
              summary: A node, gateway or sidecar cannot be scraped.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredprocessdown

  # A lost quorum has its own alert.
  - name: KindredNodeNotReady
    interval: 1m
    input_series:
      - series: 'kindred_node_ready{namespace="failing", instance="a"}'
        values: 0x30
      - series: 'kindred_replica_shards_without_quorum{namespace="failing", instance="a"}'
        values: 0x30
      - series: 'kindred_node_ready{namespace="healthy", instance="a"}'
        values: 0x30
      - series: 'kindred_replica_shards_without_quorum{namespace="healthy", instance="a"}'
        values: 1x30
    alert_rule_test:
      - {alertname: KindredNodeNotReady, eval_time: 5m, exp_alerts: []}
      - alertname: KindredNodeNotReady
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations:
              summary: A node cannot answer for every shard.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindrednodenotready

  # The alert holds while leadership moves.
  - name: KindredShardDegraded
    interval: 1m
    input_series:
      - series: 'kindred_replica_degraded_shards{namespace="failing", instance="a"}'
        values: 2x6 0x23
      - series: 'kindred_replica_degraded_shards{namespace="failing", instance="b"}'
        values: 0x6 2x23
      - series: 'kindred_replica_degraded_shards{namespace="healthy", instance="a"}'
        values: 2x4 0x25
      - series: 'kindred_replica_degraded_shards{namespace="healthy", instance="b"}'
        values: 0x30
    alert_rule_test:
      - {alertname: KindredShardDegraded, eval_time: 5m, exp_alerts: []}
      - alertname: KindredShardDegraded
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: A shard has an unreachable voter, so one more failure may cost it its quorum.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredsharddegraded

  - name: KindredReplicationLag
    interval: 1m
    input_series:
      - series: 'kindred_replica_lag_seconds{namespace="failing", instance="a"}'
        values: 1+20x30
      - series: 'kindred_replica_shards_without_quorum{namespace="failing", instance="a"}'
        values: 1x30
      - series: 'kindred_replica_shards_without_quorum{namespace="failing", instance="b"}'
        values: 0x30
      - series: 'kindred_replica_lag_seconds{namespace="healthy", instance="a"}'
        values: 1x30
      - series: 'kindred_replica_shards_without_quorum{namespace="healthy", instance="a"}'
        values: 0x30
      - series: 'kindred_replica_shards_without_quorum{namespace="healthy", instance="b"}'
        values: 0x30
    alert_rule_test:
      - {alertname: KindredReplicationLag, eval_time: 3m, exp_alerts: []}
      - alertname: KindredReplicationLag
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations:
              summary: A replica is more than 10 seconds behind its leader.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredreplicationlag

  # A rolling restart moves each leader a few times.
  - name: KindredLeaderChurn
    interval: 1m
    input_series:
      - series: 'kindred_replica_leader_changes_total{namespace="failing", instance="a"}'
        values: 0+4x30
      - series: 'kindred_replica_hosted_shards{namespace="failing", instance="a"}'
        values: 4x30
      - series: 'kindred_replica_leader_changes_total{namespace="healthy", instance="a"}'
        values: 0+4x3 12x26
      - series: 'kindred_replica_hosted_shards{namespace="healthy", instance="a"}'
        values: 4x30
    alert_rule_test:
      - {alertname: KindredLeaderChurn, eval_time: 5m, exp_alerts: []}
      - alertname: KindredLeaderChurn
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: Shards keep changing their leaders.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredleaderchurn

  # Refusals that callers cause do not count.
  - name: KindredCallsFailing
    interval: 1m
    input_series:
      - series: 'kindred_frontend_refusals_total{namespace="failing", instance="a", reason="SHARD_UNAVAILABLE"}'
        values: 0+100x30
      - series: 'kindred_frontend_refusals_total{namespace="failing", instance="a", reason="NONCE_STALE"}'
        values: 0x30
      - series: 'kindred_frontend_call_seconds_count{namespace="failing", instance="a"}'
        values: 0+1000x30
      - series: 'kindred_frontend_refusals_total{namespace="healthy", instance="a", reason="SHARD_UNAVAILABLE"}'
        values: 0+10x30
      - series: 'kindred_frontend_refusals_total{namespace="healthy", instance="a", reason="NONCE_STALE"}'
        values: 0+500x30
      - series: 'kindred_frontend_call_seconds_count{namespace="healthy", instance="a"}'
        values: 0+1000x30
    alert_rule_test:
      - {alertname: KindredCallsFailing, eval_time: 0m, exp_alerts: []}
      - alertname: KindredCallsFailing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing}
            exp_annotations:
              summary: More than 5% of calls fail for a reason inside the cluster.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredcallsfailing

  - name: KindredOverloaded
    interval: 1m
    input_series:
      - series: 'kindred_frontend_refusals_total{namespace="failing", instance="a", reason="OVERLOADED"}'
        values: 0+100x30
      - series: 'kindred_frontend_call_seconds_count{namespace="failing", instance="a"}'
        values: 0+1000x30
      - series: 'kindred_frontend_refusals_total{namespace="healthy", instance="a", reason="OVERLOADED"}'
        values: 0+10x30
      - series: 'kindred_frontend_call_seconds_count{namespace="healthy", instance="a"}'
        values: 0+1000x30
    alert_rule_test:
      - {alertname: KindredOverloaded, eval_time: 5m, exp_alerts: []}
      - alertname: KindredOverloaded
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: The cluster sheds more than 5% of calls.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredoverloaded

  # A fact that keeps no user out does not page.
  - name: KindredOutage
    interval: 1m
    input_series:
      - series: 'kindred_frontend_facts{namespace="failing", instance="a", kind="no_quorum", critical="true"}'
        values: 0x4 1x4 0x20
      - series: 'kindred_frontend_facts{namespace="healthy", instance="a", kind="node_down", critical="true"}'
        values: 0x30
      - series: 'kindred_frontend_facts{namespace="healthy", instance="a", kind="node_down", critical="false"}'
        values: 1x30
    alert_rule_test:
      - {alertname: KindredOutage, eval_time: 4m, exp_alerts: []}
      - {alertname: KindredOutage, eval_time: 10m, exp_alerts: []}
      - alertname: KindredOutage
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing, kind: no_quorum}
            exp_annotations:
              summary: A known fault keeps users out (no_quorum).
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredoutage

  # Only one node reports it, and other outcomes do not count.
  - name: KindredLinksUnusual
    interval: 1m
    input_series:
      - series: 'kindred_frontend_anomalies{namespace="failing", instance="a", outcome="scan_unfinished"}'
        values: 0x4 1x25
      - series: 'kindred_frontend_anomalies{namespace="failing", instance="c", outcome="scan_unfinished"}'
        values: 0x30
      - series: 'kindred_frontend_anomalies{namespace="healthy", instance="a", outcome="scan_unfinished"}'
        values: 0x30
      - series: 'kindred_frontend_anomalies{namespace="healthy", instance="a", outcome="signed_out"}'
        values: 1x30
    alert_rule_test:
      - {alertname: KindredLinksUnusual, eval_time: 4m, exp_alerts: []}
      - alertname: KindredLinksUnusual
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing}
            exp_annotations:
              summary: Unusually many links fail, are denied or are never approved in a group of users.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredlinksunusual

  # Only one node reports it, and other outcomes do not count.
  - name: KindredHistoryStuck
    interval: 1m
    input_series:
      - series: 'kindred_frontend_anomalies{namespace="failing", instance="a", outcome="handoff_stalled"}'
        values: 0x4 1x25
      - series: 'kindred_frontend_anomalies{namespace="failing", instance="c", outcome="handoff_stalled"}'
        values: 0x30
      - series: 'kindred_frontend_anomalies{namespace="healthy", instance="a", outcome="handoff_stalled"}'
        values: 0x30
      - series: 'kindred_frontend_anomalies{namespace="healthy", instance="a", outcome="link_failed"}'
        values: 1x30
    alert_rule_test:
      - {alertname: KindredHistoryStuck, eval_time: 4m, exp_alerts: []}
      - alertname: KindredHistoryStuck
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing}
            exp_annotations:
              summary: Unusually many new devices do not get their history.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredhistorystuck

  # It ends with the fault, and other outcomes do not count.
  - name: KindredSignOutWave
    interval: 1m
    input_series:
      - series: 'kindred_frontend_anomalies{namespace="failing", instance="a", outcome="signed_out"}'
        values: 0x4 1x4 0x20
      - series: 'kindred_frontend_anomalies{namespace="failing", instance="c", outcome="signed_out"}'
        values: 0x30
      - series: 'kindred_frontend_anomalies{namespace="healthy", instance="a", outcome="signed_out"}'
        values: 0x30
      - series: 'kindred_frontend_anomalies{namespace="healthy", instance="a", outcome="renewal_refused"}'
        values: 1x30
    alert_rule_test:
      - {alertname: KindredSignOutWave, eval_time: 4m, exp_alerts: []}
      - {alertname: KindredSignOutWave, eval_time: 10m, exp_alerts: []}
      - alertname: KindredSignOutWave
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing}
            exp_annotations:
              summary: Unusually many sessions are ending.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredsignoutwave

  # Only one node reports it, and other outcomes do not count.
  - name: KindredRenewalsStopped
    interval: 1m
    input_series:
      - series: 'kindred_frontend_anomalies{namespace="failing", instance="a", outcome="renewal_refused"}'
        values: 0x4 1x25
      - series: 'kindred_frontend_anomalies{namespace="failing", instance="c", outcome="renewal_refused"}'
        values: 0x30
      - series: 'kindred_frontend_anomalies{namespace="healthy", instance="a", outcome="renewal_refused"}'
        values: 0x30
      - series: 'kindred_frontend_anomalies{namespace="healthy", instance="a", outcome="handoff_stalled"}'
        values: 1x30
    alert_rule_test:
      - {alertname: KindredRenewalsStopped, eval_time: 5m, exp_alerts: []}
      - alertname: KindredRenewalsStopped
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: Unusually many sessions are refused a token.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredrenewalsstopped

  - name: KindredSlowCommits
    interval: 1m
    input_series:
      - series: 'kindred_replica_proposal_seconds_bucket{namespace="failing", instance="a", le="1"}'
        values: 0+90x30
      - series: 'kindred_replica_proposal_seconds_bucket{namespace="failing", instance="a", le="2.5"}'
        values: 0+100x30
      - series: 'kindred_replica_proposal_seconds_bucket{namespace="failing", instance="a", le="+Inf"}'
        values: 0+100x30
      - series: 'kindred_replica_proposal_seconds_bucket{namespace="healthy", instance="a", le="1"}'
        values: 0+100x30
      - series: 'kindred_replica_proposal_seconds_bucket{namespace="healthy", instance="a", le="2.5"}'
        values: 0+100x30
      - series: 'kindred_replica_proposal_seconds_bucket{namespace="healthy", instance="a", le="+Inf"}'
        values: 0+100x30
    alert_rule_test:
      - {alertname: KindredSlowCommits, eval_time: 5m, exp_alerts: []}
      - alertname: KindredSlowCommits
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations:
              summary: A leader takes more than a second for over 1% of its commits.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredslowcommits

  - name: KindredConnectionsRefused
    interval: 1m
    input_series:
      - series: 'kindred_node_connections_refused_total{namespace="failing", instance="a", why="full"}'
        values: 0+5x30
      - series: 'kindred_node_connections_refused_total{namespace="failing", instance="a", why="handshake"}'
        values: 0x30
      - series: 'kindred_wire_accept_errors_total{namespace="failing", instance="b"}'
        values: 0+5x30
      - series: 'kindred_node_connections_refused_total{namespace="healthy", instance="a", why="full"}'
        values: 0x30
      - series: 'kindred_node_connections_refused_total{namespace="healthy", instance="a", why="handshake"}'
        values: 0+5x30
      - series: 'kindred_wire_accept_errors_total{namespace="healthy", instance="b"}'
        values: 0x30
    alert_rule_test:
      - {alertname: KindredConnectionsRefused, eval_time: 3m, exp_alerts: []}
      - alertname: KindredConnectionsRefused
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations: &KindredConnectionsRefused
              summary: A process refuses connections, because it is at a limit.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredconnectionsrefused
          - exp_labels: {severity: warning, namespace: failing, instance: b}
            exp_annotations: *KindredConnectionsRefused

  - name: KindredRolloutRolledBack
    interval: 1m
    input_series:
      - series: 'kindred_frontend_rollout_steps_total{namespace="failing", instance="a", action="rollback"}'
        values: 0x4 1x25
      - series: 'kindred_frontend_rollout_steps_total{namespace="failing", instance="a", action="advance"}'
        values: 0x30
      - series: 'kindred_frontend_rollout_steps_total{namespace="healthy", instance="a", action="rollback"}'
        values: 0x30
      - series: 'kindred_frontend_rollout_steps_total{namespace="healthy", instance="a", action="advance"}'
        values: 0+1x30
    alert_rule_test:
      - {alertname: KindredRolloutRolledBack, eval_time: 3m, exp_alerts: []}
      - alertname: KindredRolloutRolledBack
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: The guardrail rolled back a linking policy.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredrolloutrolledback

  - name: KindredDiskFilling
    interval: 1m
    input_series:
      - series: 'kindred_replica_disk_free_bytes{namespace="failing", instance="a"}'
        values: 2e9x30
      - series: 'kindred_node_disk_size_bytes{namespace="failing", instance="a"}'
        values: 2e10x30
      - series: 'kindred_replica_disk_free_bytes{namespace="healthy", instance="a"}'
        values: 4e9x30
      - series: 'kindred_node_disk_size_bytes{namespace="healthy", instance="a"}'
        values: 2e10x30
    alert_rule_test:
      - {alertname: KindredDiskFilling, eval_time: 5m, exp_alerts: []}
      - alertname: KindredDiskFilling
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations:
              summary: Less than 15% of a node's disk is free.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindreddiskfilling

  - name: KindredDiskAlmostFull
    interval: 1m
    input_series:
      - series: 'kindred_replica_disk_free_bytes{namespace="failing", instance="a"}'
        values: 6e8x4 5e8x25
      - series: 'kindred_replica_disk_free_bytes{namespace="healthy", instance="a"}'
        values: 6e8x30
    alert_rule_test:
      - {alertname: KindredDiskAlmostFull, eval_time: 4m, exp_alerts: []}
      - alertname: KindredDiskAlmostFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing, instance: a}
            exp_annotations:
              summary: A node has less than 512 MiB free, and stops leading at 256 MiB.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindreddiskalmostfull

  # A write that is still stopped has not been added to the total.
  - name: KindredWriteStalls
    interval: 1m
    input_series:
      - series: 'kindred_node_rocksdb_write_stall_milliseconds_total{namespace="failing", instance="a"}'
        values: 0+6000x30
      - series: 'kindred_node_rocksdb_write_stalled{namespace="failing", instance="b"}'
        values: 1x30
      - series: 'kindred_node_rocksdb_write_stall_milliseconds_total{namespace="healthy", instance="a"}'
        values: 0+600x30
      - series: 'kindred_node_rocksdb_write_stalled{namespace="healthy", instance="b"}'
        values: 0x9 1 0x19
    alert_rule_test:
      - {alertname: KindredWriteStalls, eval_time: 5m, exp_alerts: []}
      - alertname: KindredWriteStalls
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations: &KindredWriteStalls
              summary: RocksDB delays writes for more than 5% of the time.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredwritestalls
          - exp_labels: {severity: warning, namespace: failing, instance: b}
            exp_annotations: *KindredWriteStalls

  # A restart resets the counter.
  - name: KindredReplicaRebuilt
    interval: 1m
    input_series:
      - series: 'kindred_replica_rebuilt_total{namespace="failing", instance="a"}'
        values: 0x4 1x25
      - series: 'kindred_replica_rebuilt_total{namespace="healthy", instance="a"}'
        values: 1x4 0x25
    alert_rule_test:
      - {alertname: KindredReplicaRebuilt, eval_time: 3m, exp_alerts: []}
      - alertname: KindredReplicaRebuilt
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations:
              summary: A node discarded a corrupt or diverged replica.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredreplicarebuilt

  - name: KindredStateDiverged
    interval: 1m
    input_series:
      - series: 'kindred_replica_checksum_mismatches_total{namespace="failing", instance="a"}'
        values: 0x4 1x25
      - series: 'kindred_replica_checksum_mismatches_total{namespace="healthy", instance="a"}'
        values: 0x30
    alert_rule_test:
      - {alertname: KindredStateDiverged, eval_time: 3m, exp_alerts: []}
      - alertname: KindredStateDiverged
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing}
            exp_annotations:
              summary: Replicas of a shard have different state at the same log position.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredstatediverged

  # A new cluster has 26 hours, and a restart does not forget a backup.
  - name: KindredBackupMissing
    interval: 1m
    input_series:
      - series: 'kindred_frontend_backup_timestamp_seconds{namespace="failing", instance="a"}'
        values: 0x9 600x1700
      - series: 'kindred_frontend_backup_timestamp_seconds{namespace="healthy", instance="a"}'
        values: 0x599 36000x10 0x1100
    alert_rule_test:
      - {alertname: KindredBackupMissing, eval_time: 25h, exp_alerts: []}
      - alertname: KindredBackupMissing
        eval_time: 27h
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: No backup has completed for 26 hours.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredbackupmissing

  # A restart resets the gauge, and a new pod is a new instance. Neither ends the alert nor starts it.
  - name: KindredBackupMissing after a node is replaced
    interval: 1m
    input_series:
      - series: 'kindred_frontend_backup_timestamp_seconds{namespace="failing", instance="a"}'
        values: 0x9 600x1590 stale
      - series: 'kindred_frontend_backup_timestamp_seconds{namespace="failing", instance="b"}'
        values: _x1601 0x100
      - series: 'kindred_frontend_backup_timestamp_seconds{namespace="healthy", instance="a"}'
        values: 0x1589 95400x10 stale
      - series: 'kindred_frontend_backup_timestamp_seconds{namespace="healthy", instance="b"}'
        values: _x1601 0x100
    alert_rule_test:
      - alertname: KindredBackupMissing
        eval_time: 27h
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: No backup has completed for 26 hours.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredbackupmissing

  # A new cluster has time for its first backup, and a node that waits to join knows of no archive.
  - name: KindredArchiveMissing
    interval: 1m
    input_series:
      - series: 'kindred_replica_archive_enabled{namespace="failing", instance="a"}'
        values: 0x60
      - series: 'kindred_replica_archive_enabled{namespace="failing", instance="b"}'
        values: 0x60
      - series: 'kindred_replica_archive_enabled{namespace="healthy", instance="a"}'
        values: 0x19 1x40
      - series: 'kindred_replica_archive_enabled{namespace="healthy", instance="b"}'
        values: 0x60
    alert_rule_test:
      - {alertname: KindredArchiveMissing, eval_time: 29m, exp_alerts: []}
      - alertname: KindredArchiveMissing
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: The cluster archives no log, so a restore would undo recent sign-outs, locks and deletions.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredarchivemissing

  # An upload that hangs counts no failure. A lag that ends within minutes is no alert.
  - name: KindredArchiveFailing while one node lags
    interval: 1m
    input_series:
      - series: 'kindred_replica_archive_lag_seconds{namespace="failing", instance="a"}'
        values: 1x4 60+60x14 1x10
      - series: 'kindred_replica_archive_lag_seconds{namespace="failing", instance="b"}'
        values: 1x30
      - series: 'kindred_replica_archive_lag_seconds{namespace="healthy", instance="a"}'
        values: 1x4 60+60x3 2x21
    alert_rule_test:
      - {alertname: KindredArchiveFailing, eval_time: 9m, exp_alerts: []}
      - alertname: KindredArchiveFailing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: The log archive lags or fails, so a restore would undo recent sign-outs, locks and deletions.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredarchivefailing
      - {alertname: KindredArchiveFailing, eval_time: 21m, exp_alerts: []}

  # A restart of the storage is no alert.
  - name: KindredArchiveFailing while uploads fail
    interval: 1m
    input_series:
      - series: 'kindred_replica_archive_failures_total{namespace="failing", instance="a"}'
        values: 0x4 3+3x25
      - series: 'kindred_replica_archive_failures_total{namespace="healthy", instance="a"}'
        values: 0x4 5 9x24
    alert_rule_test:
      - {alertname: KindredArchiveFailing, eval_time: 9m, exp_alerts: []}
      - alertname: KindredArchiveFailing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: The log archive lags or fails, so a restore would undo recent sign-outs, locks and deletions.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredarchivefailing

  - name: KindredCertificateExpiring
    interval: 1m
    input_series:
      - series: 'kindred_wire_tls_certificate_expiring{namespace="failing", instance="a"}'
        values: 0x4 1x25
      - series: 'kindred_wire_tls_certificate_expiring{namespace="healthy", instance="a"}'
        values: 0x30
    alert_rule_test:
      - {alertname: KindredCertificateExpiring, eval_time: 5m, exp_alerts: []}
      - alertname: KindredCertificateExpiring
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations:
              summary: A certificate was not renewed in time.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredcertificateexpiring

  # A certificate that lasts an hour is fine while its issuer renews it.
  - name: KindredCertificateExpiryImminent
    interval: 1m
    input_series:
      - series: 'kindred_wire_tls_certificate_expiry_timestamp_seconds{namespace="failing", instance="a"}'
        values: 86700x30
      - series: 'kindred_wire_tls_certificate_expiring{namespace="failing", instance="a"}'
        values: 1x30
      - series: 'kindred_wire_tls_certificate_expiry_timestamp_seconds{namespace="failing", instance="b"}'
        values: 300x30
      - series: 'kindred_wire_tls_certificate_expiring{namespace="failing", instance="b"}'
        values: 0x30
      - series: 'kindred_wire_tls_certificate_expiry_timestamp_seconds{namespace="healthy", instance="a"}'
        values: 3600x30
      - series: 'kindred_wire_tls_certificate_expiring{namespace="healthy", instance="a"}'
        values: 0x30
      - series: 'kindred_wire_tls_certificate_expiry_timestamp_seconds{namespace="healthy", instance="b"}'
        values: 2e6x30
      - series: 'kindred_wire_tls_certificate_expiring{namespace="healthy", instance="b"}'
        values: 1x30
    alert_rule_test:
      - {alertname: KindredCertificateExpiryImminent, eval_time: 4m, exp_alerts: []}
      - alertname: KindredCertificateExpiryImminent
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing, instance: a}
            exp_annotations: &KindredCertificateExpiryImminent
              summary: A certificate that was not renewed expires within a day, or has expired.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredcertificateexpiryimminent
          - exp_labels: {severity: critical, namespace: failing, instance: b}
            exp_annotations: *KindredCertificateExpiryImminent

  - name: KindredCertificateRejected
    interval: 1m
    input_series:
      - series: 'kindred_wire_tls_reloads_total{namespace="failing", instance="a", outcome="refused"}'
        values: 0x4 1x25
      - series: 'kindred_wire_tls_reloads_total{namespace="failing", instance="a", outcome="taken"}'
        values: 0x30
      - series: 'kindred_wire_tls_reloads_total{namespace="healthy", instance="a", outcome="refused"}'
        values: 0x30
      - series: 'kindred_wire_tls_reloads_total{namespace="healthy", instance="a", outcome="taken"}'
        values: 0+1x30
    alert_rule_test:
      - {alertname: KindredCertificateRejected, eval_time: 3m, exp_alerts: []}
      - alertname: KindredCertificateRejected
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations:
              summary: A process rejected new certificate files and still uses the previous ones.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredcertificaterejected

  - name: KindredGatewayWithoutNodes
    interval: 1m
    input_series:
      - series: 'kindred_gateway_serving_nodes{namespace="failing", instance="a"}'
        values: 3x4 0x25
      - series: 'kindred_gateway_serving_nodes{namespace="healthy", instance="a"}'
        values: 3x4 1x25
    alert_rule_test:
      - {alertname: KindredGatewayWithoutNodes, eval_time: 5m, exp_alerts: []}
      - alertname: KindredGatewayWithoutNodes
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing, instance: a}
            exp_annotations:
              summary: A public gateway has no serving node.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredgatewaywithoutnodes

  - name: KindredIdentityKeysUnavailable
    interval: 1m
    input_series:
      - series: 'kindred_gateway_jwks_loads_total{namespace="failing", instance="a", outcome="failed"}'
        values: 0+1x30
      - series: 'kindred_gateway_jwks_loads_total{namespace="failing", instance="a", outcome="ok"}'
        values: 1x30
      - series: 'kindred_gateway_jwks_loads_total{namespace="healthy", instance="a", outcome="failed"}'
        values: 0+1x30
      - series: 'kindred_gateway_jwks_loads_total{namespace="healthy", instance="a", outcome="ok"}'
        values: 0+1x30
    alert_rule_test:
      - {alertname: KindredIdentityKeysUnavailable, eval_time: 10m, exp_alerts: []}
      - alertname: KindredIdentityKeysUnavailable
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations:
              summary: A public gateway cannot load the identity provider's keys.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredidentitykeysunavailable

  - name: KindredSidecarStale
    interval: 1m
    input_series:
      - series: 'kindred_edge_age_seconds{namespace="failing", instance="a"}'
        values: 0+60x30
      - series: 'kindred_edge_ready{namespace="failing", instance="b"}'
        values: 0x30
      - series: 'kindred_edge_age_seconds{namespace="healthy", instance="a"}'
        values: 1x30
      - series: 'kindred_edge_ready{namespace="healthy", instance="b"}'
        values: 0 1x29
    alert_rule_test:
      - {alertname: KindredSidecarStale, eval_time: 4m, exp_alerts: []}
      - alertname: KindredSidecarStale
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing, instance: a}
            exp_annotations: &KindredSidecarStale
              summary: A sidecar is missing revocations, or rejects every token.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredsidecarstale
          - exp_labels: {severity: critical, namespace: failing, instance: b}
            exp_annotations: *KindredSidecarStale

  - name: KindredWebhookBehind
    interval: 1m
    input_series:
      # The sender moves from one node to another.
      - series: 'kindred_frontend_webhook_lag_seconds{namespace="failing", instance="a", webhook="app"}'
        values: 0+60x8 0x20
      - series: 'kindred_frontend_webhook_lag_seconds{namespace="failing", instance="b", webhook="app"}'
        values: 0x8 540+60x20
      - series: 'kindred_frontend_webhook_lag_seconds{namespace="healthy", instance="a", webhook="app"}'
        values: 0+60x8 0x20
    alert_rule_test:
      - {alertname: KindredWebhookBehind, eval_time: 8m, exp_alerts: []}
      - alertname: KindredWebhookBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, webhook: app}
            exp_annotations:
              summary: A webhook endpoint has not accepted an event from over five minutes ago.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredwebhookbehind

  - name: KindredWebhookRefusing
    interval: 1m
    input_series:
      - series: 'kindred_frontend_webhook_refused_events{namespace="failing", instance="a", webhook="app"}'
        values: 1x10
      - series: 'kindred_frontend_webhook_refused_events{namespace="healthy", instance="a", webhook="app"}'
        values: 1x3 0x7
    alert_rule_test:
      - {alertname: KindredWebhookRefusing, eval_time: 3m, exp_alerts: []}
      - alertname: KindredWebhookRefusing
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, webhook: app}
            exp_annotations:
              summary: A webhook endpoint keeps refusing some events.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredwebhookrefusing

  - name: KindredWebhookGap
    interval: 1m
    input_series:
      - series: 'kindred_frontend_webhook_deliveries_total{namespace="failing", webhook="app", outcome="gap"}'
        values: 0x9 1x80
      - series: 'kindred_frontend_webhook_deliveries_total{namespace="healthy", webhook="app", outcome="failed"}'
        values: 0+1x90
    alert_rule_test:
      - alertname: KindredWebhookGap
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, webhook: app}
            exp_annotations:
              summary: A webhook endpoint has missed events for good.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredwebhookgap
      - {alertname: KindredWebhookGap, eval_time: 80m, exp_alerts: []}

  # One failed sweep is no alert, although it is retried only after ten minutes.
  - name: KindredAgentTaskFailing
    interval: 1m
    input_series:
      - series: 'kindred_agent_job_failing{namespace="failing", instance="a", task="backup"}'
        values: 0x4 1x20 0x5
      - series: 'kindred_agent_job_failing{namespace="failing", instance="a", task="certificates"}'
        values: 0x30
      - series: 'kindred_agent_job_failing{namespace="healthy", instance="a", task="idle_sweep"}'
        values: 0x9 1x11 0x8
    alert_rule_test:
      - {alertname: KindredAgentTaskFailing, eval_time: 19m, exp_alerts: []}
      - alertname: KindredAgentTaskFailing
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a, task: backup}
            exp_annotations:
              summary: A machine's agent keeps failing at a task, such as backups or the renewal of certificates.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredagenttaskfailing
      - {alertname: KindredAgentTaskFailing, eval_time: 27m, exp_alerts: []}

  - name: KindredMixedVersions
    interval: 1m
    input_series:
      - series: 'kindred_process_build_info{namespace="failing", instance="a", component="node", commit="new"}'
        values: 1x150
      - series: 'kindred_process_build_info{namespace="failing", instance="b", component="node", commit="old"}'
        values: 1x150
      - series: 'kindred_process_build_info{namespace="failing", instance="c", component="gateway", commit="old"}'
        values: 1x150
      - series: 'kindred_process_build_info{namespace="healthy", instance="a", component="node", commit="new"}'
        values: 1x150
      - series: 'kindred_process_build_info{namespace="healthy", instance="b", component="node", commit="old"}'
        values: 1x60 stale
      - series: 'kindred_process_build_info{namespace="healthy", instance="c", component="gateway", commit="old"}'
        values: 1x150
    alert_rule_test:
      - {alertname: KindredMixedVersions, eval_time: 1h, exp_alerts: []}
      - alertname: KindredMixedVersions
        eval_time: 130m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: The nodes have run different builds for two hours.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredmixedversions

  - name: KindredTelemetryDropped
    interval: 1m
    input_series:
      - series: 'kindred_process_log_lines_dropped_total{namespace="failing", instance="a"}'
        values: 0+9x30
      - series: 'kindred_process_spans_total{namespace="failing", instance="b", outcome="failed"}'
        values: 0+9x30
      - series: 'kindred_process_log_lines_dropped_total{namespace="healthy", instance="a"}'
        values: 0x4 9x25
      - series: 'kindred_process_spans_total{namespace="healthy", instance="b", outcome="failed"}'
        values: 0x30
    alert_rule_test:
      - {alertname: KindredTelemetryDropped, eval_time: 10m, exp_alerts: []}
      - alertname: KindredTelemetryDropped
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a}
            exp_annotations: &KindredTelemetryDropped
              summary: A process loses log lines or spans.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredtelemetrydropped
          - exp_labels: {severity: warning, namespace: failing, instance: b}
            exp_annotations: *KindredTelemetryDropped

  # It fires during an outage from minute 10 to 14, and not afterwards. A brief one does not count.
  - name: KindredCallsFailing
    interval: 1m
    input_series:
      - series: 'kindred_frontend_refusals_total{namespace="failing", instance="a", reason="DISK_FULL"}'
        values: 0x10 1000+1000x3 4000x15
      - series: 'kindred_frontend_call_seconds_count{namespace="failing", instance="a"}'
        values: 0+1000x30
      - series: 'kindred_frontend_refusals_total{namespace="healthy", instance="a", reason="DISK_FULL"}'
        values: 0x10 200x19
      - series: 'kindred_frontend_call_seconds_count{namespace="healthy", instance="a"}'
        values: 0+1000x30
    alert_rule_test:
      - {alertname: KindredCallsFailing, eval_time: 10m, exp_alerts: []}
      - {alertname: KindredCallsFailing, eval_time: 16m, exp_alerts: []}
      - {alertname: KindredCallsFailing, eval_time: 17m, exp_alerts: []}
      - {alertname: KindredCallsFailing, eval_time: 18m, exp_alerts: []}
      - alertname: KindredCallsFailing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing}
            exp_annotations:
              summary: More than 5% of calls fail for a reason inside the cluster.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredcallsfailing

  # Single failed rounds do not page.
  - name: KindredProbeFailing
    interval: 1m
    input_series:
      - series: 'kindred_probe_consecutive_failures{namespace="failing", instance="a"}'
        values: 0x4 1 2 3 0x9
      - series: 'kindred_probe_consecutive_failures{namespace="healthy", instance="a"}'
        values: 0x3 1 0 1 0x9
    alert_rule_test:
      - {alertname: KindredProbeFailing, eval_time: 5m, exp_alerts: []}
      - {alertname: KindredProbeFailing, eval_time: 10m, exp_alerts: []}
      - alertname: KindredProbeFailing
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing}
            exp_annotations:
              summary: The probe cannot do what users do through the public URL.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredprobefailing

  # An outage that has paged does not also warn.
  - name: KindredProbeUnreliable
    interval: 1m
    input_series:
      - series: 'kindred_probe_failures_total{namespace="failing", instance="a", step="call"}'
        values: 0+1x20
      - series: 'kindred_probe_consecutive_failures{namespace="failing", instance="a"}'
        values: 1x20
      - series: 'kindred_probe_failures_total{namespace="healthy", instance="a", step="call"}'
        values: 0+2x20
      - series: 'kindred_probe_consecutive_failures{namespace="healthy", instance="a"}'
        values: 0+2x20
    alert_rule_test:
      - {alertname: KindredProbeUnreliable, eval_time: 2m, exp_alerts: []}
      - alertname: KindredProbeUnreliable
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: Some of the probe's rounds fail.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredprobeunreliable

  # A probe that restarts is not absent.
  - name: KindredProbeAbsent
    interval: 1m
    input_series:
      - series: 'kindred_probe_rounds_total{namespace="failing", instance="a"}'
        values: 0+2x4 stale
      - series: 'kindred_probe_rounds_total{namespace="healthy", instance="a"}'
        values: 0+2x4 stale _ 0+2x20
    alert_rule_test:
      - {alertname: KindredProbeAbsent, eval_time: 8m, exp_alerts: []}
      - alertname: KindredProbeAbsent
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: The probe does not run, so an outage of the public URL would go unnoticed.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredprobeabsent

  # Outcomes with an alert of their own do not count.
  - name: KindredUsersAffected
    interval: 1m
    input_series:
      - series: 'kindred_frontend_anomalies{namespace="failing", instance="a", outcome="other"}'
        values: 0x4 1x4 0x9
      - series: 'kindred_frontend_anomalies{namespace="failing", instance="a", outcome="denied"}'
        values: 0x20
      - series: 'kindred_frontend_anomalies{namespace="healthy", instance="a", outcome="other"}'
        values: 0x20
      - series: 'kindred_frontend_anomalies{namespace="healthy", instance="a", outcome="denied"}'
        values: 1x20
    alert_rule_test:
      - {alertname: KindredUsersAffected, eval_time: 4m, exp_alerts: []}
      - {alertname: KindredUsersAffected, eval_time: 10m, exp_alerts: []}
      - alertname: KindredUsersAffected
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing}
            exp_annotations:
              summary: Unusually many users cannot sign in, link again and again, or are lost in another way.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredusersaffected

  # A fault that pages does not also warn.
  - name: KindredFaultOpen
    interval: 1m
    input_series:
      - series: 'kindred_frontend_faults{namespace="failing", instance="a", severity="warning"}'
        values: 0x4 1x9
      - series: 'kindred_frontend_faults{namespace="failing", instance="a", severity="critical"}'
        values: 0x20
      - series: 'kindred_frontend_faults{namespace="healthy", instance="a", severity="warning"}'
        values: 0x20
      - series: 'kindred_frontend_faults{namespace="healthy", instance="a", severity="critical"}'
        values: 1x20
    alert_rule_test:
      - {alertname: KindredFaultOpen, eval_time: 6m, exp_alerts: []}
      - alertname: KindredFaultOpen
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: Health has found a fault that is minor or unconfirmed.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredfaultopen

  # A renewal that is a minute late does not count.
  - name: KindredListenerCertificateExpiring
    interval: 1m
    input_series:
      - series: 'kindred_wire_tls_listener_certificate_expiring{namespace="failing", instance="a", listener="public"}'
        values: 0x4 1x9
      - series: 'kindred_wire_tls_listener_certificate_expiring{namespace="healthy", instance="a", listener="public"}'
        values: 0x6 1 0x9
    alert_rule_test:
      - {alertname: KindredListenerCertificateExpiring, eval_time: 5m, exp_alerts: []}
      - alertname: KindredListenerCertificateExpiring
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing, instance: a, listener: public}
            exp_annotations:
              summary: The certificate of a public gateway or of the backend API was not renewed in time.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredlistenercertificateexpiring

  # A short-lived certificate that is renewed in time does not count.
  - name: KindredListenerCertificateExpiryImminent
    interval: 1m
    input_series:
      - series: 'kindred_wire_tls_listener_certificate_expiring{namespace="failing", instance="a"}'
        values: 1x20
      - series: 'kindred_wire_tls_listener_certificate_expiry_timestamp_seconds{namespace="failing", instance="a"}'
        values: 86700x20
      - series: 'kindred_wire_tls_listener_certificate_expiring{namespace="healthy", instance="a"}'
        values: 0x20
      - series: 'kindred_wire_tls_listener_certificate_expiry_timestamp_seconds{namespace="healthy", instance="a"}'
        values: 3600x20
    alert_rule_test:
      - {alertname: KindredListenerCertificateExpiryImminent, eval_time: 5m, exp_alerts: []}
      - alertname: KindredListenerCertificateExpiryImminent
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing, instance: a}
            exp_annotations:
              summary: The certificate of a public gateway or of the backend API expires within a day, or has expired.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredlistenercertificateexpiryimminent

  # A gateway that restarts at once does not count.
  - name: KindredGatewayMissing
    interval: 1m
    input_series:
      - series: 'kindred_frontend_gateways{namespace="failing", instance="a", state="missing"}'
        values: 0x4 1x9
      - series: 'kindred_frontend_gateways{namespace="healthy", instance="a", state="missing"}'
        values: 0x6 1 0x9
    alert_rule_test:
      - {alertname: KindredGatewayMissing, eval_time: 5m, exp_alerts: []}
      - alertname: KindredGatewayMissing
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: A public gateway has stopped reporting without shutting down.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredgatewaymissing

  # A rolling update does not count.
  - name: KindredGatewaysDiffer
    interval: 1m
    input_series:
      - series: 'kindred_frontend_gateways{namespace="failing", instance="a", state="differing"}'
        values: 1x40
      - series: 'kindred_frontend_gateways{namespace="healthy", instance="a", state="differing"}'
        values: 1x10 0x30
    alert_rule_test:
      - {alertname: KindredGatewaysDiffer, eval_time: 10m, exp_alerts: []}
      - alertname: KindredGatewaysDiffer
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: Public gateways have had different releases or settings for half an hour.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredgatewaysdiffer

  # A gateway has no keys while it starts.
  - name: KindredIdentityKeysExpiring
    interval: 1m
    input_series:
      - series: 'kindred_gateway_jwks_valid_seconds{namespace="failing", instance="a"}'
        values: 3660-60x20
      - series: 'kindred_gateway_jwks_valid_seconds{namespace="healthy", instance="a"}'
        values: 0 86400x20
    alert_rule_test:
      - {alertname: KindredIdentityKeysExpiring, eval_time: 0m, exp_alerts: []}
      - {alertname: KindredIdentityKeysExpiring, eval_time: 5m, exp_alerts: []}
      - alertname: KindredIdentityKeysExpiring
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: failing, instance: a}
            exp_annotations:
              summary: A public gateway's copy of the identity provider's keys expires within an hour, or it has none.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredidentitykeysexpiring

  # Small offsets do not count.
  - name: KindredClocksDiffer
    interval: 1m
    input_series:
      - series: 'kindred_frontend_clock_spread_seconds{namespace="failing", instance="a"}'
        values: 5x20
      - series: 'kindred_frontend_clock_spread_seconds{namespace="healthy", instance="a"}'
        values: 0.3x20
    alert_rule_test:
      - {alertname: KindredClocksDiffer, eval_time: 5m, exp_alerts: []}
      - alertname: KindredClocksDiffer
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: failing}
            exp_annotations:
              summary: The nodes' clocks are two seconds or more apart.
              runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredclocksdiffer
