# Prometheus alerting rules for Kindred. A Kindred cluster is the targets that share `cluster`, `namespace` and `job`;
# labels that your Prometheus does not set are ignored. tests/deploy/alerts_test.yaml has a case for each rule.
#
# A lost quorum is the minimum over all nodes, so one isolated node is only a warning. Certificate alerts follow the
# lifetime, because a fixed threshold would always fire for a short-lived certificate. The time of the last backup
# comes from Prometheus's history, because the node that sent it forgets it at a restart.
#
# A critical alert on a rate has no `for`, which could run out after the fix while the window still holds the failures.
# It needs a long and a short window instead. Alerts on anomalies need no `for`, because fault records do not flicker.
groups:
  - name: kindred-availability
    rules:
      - alert: KindredShardWithoutQuorum
        expr: min by (cluster, namespace, job) (kindred_replica_shards_without_quorum) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A shard has no quorum, so its accounts cannot link or unlink.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredshardwithoutquorum
      - alert: KindredClusterUnreachable
        expr: |-
          count by (cluster, namespace, job) (max_over_time(kindred_node_ready[6h]))
            unless count by (cluster, namespace, job) (kindred_node_ready)
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: No node of the cluster can be scraped.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredclusterunreachable
      - alert: KindredProcessDown
        expr: |-
          up == 0
            and on (cluster, namespace, job, instance) max_over_time(kindred_process_build_info[1d])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node, gateway or sidecar cannot be scraped.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredprocessdown
      - alert: KindredNodeNotReady
        expr: |-
          kindred_node_ready == 0
            unless on (cluster, namespace, job) min by (cluster, namespace, job) (kindred_replica_shards_without_quorum) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A node cannot answer for every shard.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindrednodenotready
      - alert: KindredShardDegraded
        expr: sum by (cluster, namespace, job) (kindred_replica_degraded_shards) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A shard has an unreachable voter, so one more failure may cost it its quorum.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredsharddegraded
      - alert: KindredReplicationLag
        expr: |-
          kindred_replica_lag_seconds > 10
            unless on (cluster, namespace, job) min by (cluster, namespace, job) (kindred_replica_shards_without_quorum) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica is more than 10 seconds behind its leader.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredreplicationlag
      - alert: KindredLeaderChurn
        expr: |-
          max by (cluster, namespace, job) (
            increase(kindred_replica_leader_changes_total[15m]) / (kindred_replica_hosted_shards > 0)
          ) > 6
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Shards keep changing their leaders.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredleaderchurn

  - name: kindred-probe
    # The usual minute would be half of the time in which an outage must page.
    interval: 10s
    rules:
      - alert: KindredProbeFailing
        expr: max by (cluster, namespace, job) (max_over_time(kindred_probe_consecutive_failures[2m])) >= 2
        labels: {severity: critical}
        annotations:
          summary: The probe cannot do what users do through the public URL.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredprobefailing
      - alert: KindredProbeUnreliable
        expr: |-
          sum by (cluster, namespace, job) (increase(kindred_probe_failures_total[30m])) > 5
            unless max by (cluster, namespace, job) (max_over_time(kindred_probe_consecutive_failures[30m])) >= 2
        labels: {severity: warning}
        annotations:
          summary: Some of the probe's rounds fail.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredprobeunreliable
      - alert: KindredProbeAbsent
        expr: |-
          count by (cluster, namespace, job) (max_over_time(kindred_probe_rounds_total[6h]) or up{job="kindred-probe"})
            unless count by (cluster, namespace, job) (kindred_probe_rounds_total and changes(kindred_probe_rounds_total[6m]) > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The probe does not run, so an outage of the public URL would go unnoticed.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredprobeabsent

  - name: kindred-requests
    rules:
      - alert: KindredCallsFailing
        expr: |-
          sum by (cluster, namespace, job) (
            rate(kindred_frontend_refusals_total{reason=~"SHARD_UNAVAILABLE|OUTCOME_UNKNOWN|DISK_FULL"}[10m])
          ) / sum by (cluster, namespace, job) (rate(kindred_frontend_call_seconds_count[10m])) > 0.05
          and sum by (cluster, namespace, job) (
            rate(kindred_frontend_refusals_total{reason=~"SHARD_UNAVAILABLE|OUTCOME_UNKNOWN|DISK_FULL"}[2m])
          ) / sum by (cluster, namespace, job) (rate(kindred_frontend_call_seconds_count[2m])) > 0.05
          and sum by (cluster, namespace, job) (
            increase(kindred_frontend_refusals_total{reason=~"SHARD_UNAVAILABLE|OUTCOME_UNKNOWN|DISK_FULL"}[10m])
          ) > 30
        labels: {severity: critical}
        annotations:
          summary: More than 5% of calls fail for a reason inside the cluster.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredcallsfailing
      - alert: KindredOverloaded
        expr: |-
          sum by (cluster, namespace, job) (rate(kindred_frontend_refusals_total{reason="OVERLOADED"}[5m]))
            / sum by (cluster, namespace, job) (rate(kindred_frontend_call_seconds_count[5m]))
            > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The cluster sheds more than 5% of calls.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredoverloaded
      - alert: KindredOutage
        expr: max by (cluster, namespace, job, kind) (kindred_frontend_facts{critical="true"}) > 0
        labels: {severity: critical}
        annotations:
          summary: A known fault keeps users out ({{ $labels.kind }}).
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredoutage
      - alert: KindredLinksUnusual
        expr: |-
          max by (cluster, namespace, job) (
            kindred_frontend_anomalies{outcome=~"link_failed|scan_unfinished|denied"}
          ) > 0
        labels: {severity: critical}
        annotations:
          summary: Unusually many links fail, are denied or are never approved in a group of users.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredlinksunusual
      - alert: KindredHistoryStuck
        expr: |-
          max by (cluster, namespace, job) (
            kindred_frontend_anomalies{outcome=~"handoff_not_begun|handoff_stalled|handoff_failed|handoff_skipped"}
          ) > 0
        labels: {severity: critical}
        annotations:
          summary: Unusually many new devices do not get their history.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredhistorystuck
      - alert: KindredSignOutWave
        expr: max by (cluster, namespace, job) (kindred_frontend_anomalies{outcome="signed_out"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Unusually many sessions are ending.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredsignoutwave
      - alert: KindredUsersAffected
        expr: max by (cluster, namespace, job) (kindred_frontend_anomalies{outcome="other"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Unusually many users cannot sign in, link again and again, or are lost in another way.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredusersaffected
      - alert: KindredFaultOpen
        expr: max by (cluster, namespace, job) (kindred_frontend_faults{severity=~"notice|warning"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Health has found a fault that is minor or unconfirmed.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredfaultopen
      - alert: KindredRenewalsStopped
        expr: max by (cluster, namespace, job) (kindred_frontend_anomalies{outcome="renewal_refused"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Unusually many sessions are refused a token.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredrenewalsstopped
      - alert: KindredSlowCommits
        expr: histogram_quantile(0.99, rate(kindred_replica_proposal_seconds_bucket[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A leader takes more than a second for over 1% of its commits.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredslowcommits
      - alert: KindredConnectionsRefused
        expr: |-
          sum without (listener, why) (rate(kindred_node_connections_refused_total{why="full"}[5m])) > 0
            or rate(kindred_wire_accept_errors_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A process refuses connections, because it is at a limit.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredconnectionsrefused
      - alert: KindredRolloutRolledBack
        expr: sum by (cluster, namespace, job) (increase(kindred_frontend_rollout_steps_total{action="rollback"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: The guardrail rolled back a linking policy.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredrolloutrolledback

  - name: kindred-storage
    rules:
      - alert: KindredDiskFilling
        expr: kindred_replica_disk_free_bytes / kindred_node_disk_size_bytes < 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Less than 15% of a node's disk is free.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindreddiskfilling
      - alert: KindredDiskAlmostFull
        expr: kindred_replica_disk_free_bytes < 512 * 1024 * 1024
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A node has less than 512 MiB free, and stops leading at 256 MiB.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindreddiskalmostfull
      - alert: KindredWriteStalls
        expr: |-
          rate(kindred_node_rocksdb_write_stall_milliseconds_total[5m]) > 50
            or kindred_node_rocksdb_write_stalled == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: RocksDB delays writes for more than 5% of the time.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredwritestalls
      - alert: KindredReplicaRebuilt
        expr: increase(kindred_replica_rebuilt_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A node discarded a corrupt or diverged replica.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredreplicarebuilt
      - alert: KindredStateDiverged
        expr: sum by (cluster, namespace, job) (increase(kindred_replica_checksum_mismatches_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: Replicas of a shard have different state at the same log position.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredstatediverged

  - name: kindred-backup
    rules:
      - alert: KindredBackupMissing
        expr: |-
          max by (cluster, namespace, job) (max_over_time(kindred_frontend_backup_timestamp_seconds[26h])) < time() - 26 * 3600
            and count by (cluster, namespace, job) (count_over_time(kindred_frontend_backup_timestamp_seconds[1d] offset 26h))
            and count by (cluster, namespace, job) (kindred_frontend_backup_timestamp_seconds)
        labels: {severity: warning}
        annotations:
          summary: No backup has completed for 26 hours.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredbackupmissing
      - alert: KindredArchiveMissing
        expr: max by (cluster, namespace, job) (kindred_replica_archive_enabled) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The cluster archives no log, so a restore would undo recent sign-outs, locks and deletions.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredarchivemissing
      - alert: KindredArchiveFailing
        expr: |-
          max by (cluster, namespace, job) (kindred_replica_archive_lag_seconds) > 30
            or sum by (cluster, namespace, job) (increase(kindred_replica_archive_failures_total[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The log archive lags or fails, so a restore would undo recent sign-outs, locks and deletions.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredarchivefailing

  - name: kindred-certificates
    rules:
      - alert: KindredCertificateExpiring
        expr: kindred_wire_tls_certificate_expiring == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A certificate was not renewed in time.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredcertificateexpiring
      - alert: KindredCertificateExpiryImminent
        expr: |-
          kindred_wire_tls_certificate_expiry_timestamp_seconds - time() < 86400
            and (kindred_wire_tls_certificate_expiring == 1 or kindred_wire_tls_certificate_expiry_timestamp_seconds < time())
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A certificate that was not renewed expires within a day, or has expired.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredcertificateexpiryimminent
      - alert: KindredListenerCertificateExpiring
        expr: kindred_wire_tls_listener_certificate_expiring == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The certificate of a public gateway or of the backend API was not renewed in time.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredlistenercertificateexpiring
      - alert: KindredListenerCertificateExpiryImminent
        expr: |-
          kindred_wire_tls_listener_certificate_expiry_timestamp_seconds - time() < 86400
            and kindred_wire_tls_listener_certificate_expiring == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The certificate of a public gateway or of the backend API expires within a day, or has expired.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredlistenercertificateexpiryimminent
      - alert: KindredCertificateRejected
        expr: sum without (outcome) (increase(kindred_wire_tls_reloads_total{outcome="refused"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: A process rejected new certificate files and still uses the previous ones.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredcertificaterejected

  - name: kindred-gateways
    rules:
      - alert: KindredGatewayWithoutNodes
        expr: kindred_gateway_serving_nodes == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A public gateway has no serving node.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredgatewaywithoutnodes
      - alert: KindredGatewayMissing
        expr: max by (cluster, namespace, job) (kindred_frontend_gateways{state="missing"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A public gateway has stopped reporting without shutting down.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredgatewaymissing
      - alert: KindredGatewaysDiffer
        expr: max by (cluster, namespace, job) (kindred_frontend_gateways{state="differing"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Public gateways have had different releases or settings for half an hour.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredgatewaysdiffer
      - alert: KindredIdentityKeysUnavailable
        expr: |-
          sum without (outcome) (increase(kindred_gateway_jwks_loads_total{outcome="failed"}[15m])) > 0
            unless sum without (outcome) (increase(kindred_gateway_jwks_loads_total{outcome="ok"}[15m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A public gateway cannot load the identity provider's keys.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredidentitykeysunavailable
      - alert: KindredIdentityKeysExpiring
        expr: kindred_gateway_jwks_valid_seconds < 3600
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A public gateway's copy of the identity provider's keys expires within an hour, or it has none.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredidentitykeysexpiring
      - alert: KindredSidecarStale
        expr: kindred_edge_age_seconds > 60 or kindred_edge_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A sidecar is missing revocations, or rejects every token.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredsidecarstale

  - name: kindred-webhooks
    rules:
      - alert: KindredWebhookBehind
        expr: max without (instance, pod) (kindred_frontend_webhook_lag_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A webhook endpoint has not accepted an event from over five minutes ago.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredwebhookbehind
      - alert: KindredWebhookRefusing
        expr: max without (instance, pod) (kindred_frontend_webhook_refused_events) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A webhook endpoint keeps refusing some events.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredwebhookrefusing
      - alert: KindredWebhookGap
        expr: |-
          sum without (instance, pod, outcome) (
            increase(kindred_frontend_webhook_deliveries_total{outcome="gap"}[1h])
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: A webhook endpoint has missed events for good.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredwebhookgap

  - name: kindred-operations
    rules:
      - alert: KindredAgentTaskFailing
        expr: kindred_agent_job_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A machine's agent keeps failing at a task, such as backups or the renewal of certificates.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredagenttaskfailing
      - alert: KindredMixedVersions
        expr: |-
          count by (cluster, namespace, job) (
            count by (cluster, namespace, job, version, commit) (kindred_process_build_info{component="node"})
          ) > 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: The nodes have run different builds for two hours.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredmixedversions
      - alert: KindredClocksDiffer
        expr: max by (cluster, namespace, job) (kindred_frontend_clock_spread_seconds) >= 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The nodes' clocks are two seconds or more apart.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredclocksdiffer
      - alert: KindredTelemetryDropped
        expr: |-
          rate(kindred_process_log_lines_dropped_total[5m]) > 0
            or sum without (outcome) (rate(kindred_process_spans_total{outcome="failed"}[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A process loses log lines or spans.
          runbook_url: https://example.invalid/kindred/blob/main/docs/how-to/runbook.md#kindredtelemetrydropped
