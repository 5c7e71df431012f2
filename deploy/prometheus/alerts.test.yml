# Tests of the alert rules: `promtool test rules deploy/prometheus/alerts.test.yml`.
# There are four samples a minute. Where the leader changes, m1 leads for 15 minutes, nobody for 30 s, and then m2.
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster raises no alert, although its leader restarts
    interval: 15s
    input_series:
      - series: 'quorate_raft_leader{job="quorate", cluster="a", instance="m1"}'
        values: 1x59 0x62
      - series: 'quorate_raft_leader{job="quorate", cluster="a", instance="m2"}'
        values: 0x61 1x60
      - series: 'up{job="quorate", cluster="a", instance="m1"}'
        values: 1x59 0x3 1x60
      - series: 'up{job="quorate", cluster="a", instance="m2"}'
        values: 1x120
      - series: 'quorate_member_up{job="quorate", cluster="a", instance="m2"}'
        values: 1x120
      - series: 'quorate_raft_leader_known{job="quorate", cluster="a", instance="m1"}'
        values: 1x59 0x5 1x60
      - series: 'quorate_raft_term{job="quorate", cluster="a", instance="m2"}'
        values: 2x61 3x60
      - series: 'quorate_api_calls_refused_total{job="quorate", cluster="a", instance="m2"}'
        values: 0x61 9x60
      - series: 'quorate_store_append_seconds_bucket{job="quorate", cluster="a", instance="m2", le="0.1"}'
        values: 0+10x120
      - series: 'quorate_store_append_seconds_bucket{job="quorate", cluster="a", instance="m2", le="+Inf"}'
        values: 0+10x120
      - series: 'quorate_storage_size_bytes{job="quorate", cluster="a", instance="m1", storage="shared", node="n1"}'
        values: 100x120
      - series: 'quorate_storage_size_bytes{job="quorate", cluster="a", instance="m2", storage="shared", node="n1"}'
        values: 100x120
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m1", health="fencing"}'
        values: 0x59 stale
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m2", health="fencing"}'
        values: 0x120
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m1", health="fenced"}'
        values: 0x59 stale
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m2", health="fenced"}'
        values: 0x120
      - series: 'quorate_brake_engaged{job="quorate", cluster="a", instance="m1"}'
        values: 0x59 stale
      - series: 'quorate_brake_engaged{job="quorate", cluster="a", instance="m2"}'
        values: 0x120
      - series: 'quorate_containers_unplaced{job="quorate", cluster="a", instance="m1"}'
        values: 0x59 stale
      - series: 'quorate_containers_unplaced{job="quorate", cluster="a", instance="m2"}'
        values: 0x120
      - series: 'quorate_uncovered_loss{job="quorate", cluster="a", instance="m1"}'
        values: 0x59 stale
      - series: 'quorate_uncovered_loss{job="quorate", cluster="a", instance="m2"}'
        values: 0x120
      - series: 'quorate_storage_free_bytes{job="quorate", cluster="a", instance="m1", storage="shared", node="n1"}'
        values: 50x59 stale
      - series: 'quorate_storage_free_bytes{job="quorate", cluster="a", instance="m2", storage="shared", node="n1"}'
        values: 50x120
      # The old leader sees a short fault in its last sample.
      - series: 'quorate_service_addresses_down{job="quorate", cluster="a", instance="m1", service="www"}'
        values: 0x58 1 stale
      - series: 'quorate_service_addresses_down{job="quorate", cluster="a", instance="m2", service="www"}'
        values: _x62 0x60
      - series: 'quorate_service_member_ready{job="quorate", cluster="a", instance="m1", service="www", container="web"}'
        values: 1x58 0 stale
      - series: 'quorate_service_member_ready{job="quorate", cluster="a", instance="m2", service="www", container="web"}'
        values: _x62 1x60
      - series: 'quorate_disk_needs_operator{job="quorate", cluster="a", instance="m1", disk="data"}'
        values: 0x58 1 stale
      - series: 'quorate_disk_needs_operator{job="quorate", cluster="a", instance="m2", disk="data"}'
        values: _x62 0x60
      - series: 'quorate_disk_held{job="quorate", cluster="a", instance="m1", disk="data"}'
        values: 1x58 0 stale
      - series: 'quorate_disk_held{job="quorate", cluster="a", instance="m2", disk="data"}'
        values: _x62 1x60
      - series: 'quorate_disk_standbys{job="quorate", cluster="a", instance="m1", disk="data"}'
        values: 1x58 0 stale
      - series: 'quorate_disk_standbys{job="quorate", cluster="a", instance="m2", disk="data"}'
        values: _x62 1x60
      - series: 'quorate_backup_overdue{job="quorate", cluster="a", instance="m1", target="vault", kind="container", name="web"}'
        values: 0x58 1 stale
      - series: 'quorate_backup_overdue{job="quorate", cluster="a", instance="m2", target="vault", kind="container", name="web"}'
        values: _x62 0x60
      - series: 'quorate_backup_verify_failed{job="quorate", cluster="a", instance="m1", target="vault", kind="container", name="web"}'
        values: 0x58 1 stale
      - series: 'quorate_backup_verify_failed{job="quorate", cluster="a", instance="m2", target="vault", kind="container", name="web"}'
        values: _x62 0x60
      - series: 'quorate_backup_smeared{job="quorate", cluster="a", instance="m1", target="vault", kind="container", name="web"}'
        values: 0x58 1 stale
      - series: 'quorate_backup_smeared{job="quorate", cluster="a", instance="m2", target="vault", kind="container", name="web"}'
        values: _x62 0x60
      - series: 'quorate_backup_upkeep_failed{job="quorate", cluster="a", instance="m1", target="vault"}'
        values: 0x58 1 stale
      - series: 'quorate_backup_upkeep_failed{job="quorate", cluster="a", instance="m2", target="vault"}'
        values: _x62 0x60
      # One backend is stopped, and one disk was never used.
      - series: 'quorate_service_member_ready{job="quorate", cluster="a", instance="m2", service="www", container="spare"}'
        values: _x62 0x60
      - series: 'quorate_disk_held{job="quorate", cluster="a", instance="m2", disk="spare"}'
        values: _x62 0x60
      - series: 'quorate_disk_standbys{job="quorate", cluster="a", instance="m2", disk="spare"}'
        values: _x62 0x60
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[30m])
        eval_time: 30m
        exp_samples: []

  - name: outdated figures of a follower raise no alert
    interval: 15s
    input_series:
      - series: 'quorate_raft_leader{job="quorate", cluster="a", instance="m1"}'
        values: 1x120
      - series: 'quorate_raft_leader{job="quorate", cluster="a", instance="m2"}'
        values: 0x120
      - series: 'quorate_storage_size_bytes{job="quorate", cluster="a", instance="m1", storage="shared", node="n1"}'
        values: 100x120
      - series: 'quorate_storage_size_bytes{job="quorate", cluster="a", instance="m2", storage="shared", node="n1"}'
        values: 100x120
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m1", health="fencing"}'
        values: 0x120
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m2", health="fencing"}'
        values: 1x120
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m1", health="fenced"}'
        values: 0x120
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m2", health="fenced"}'
        values: 1x120
      - series: 'quorate_brake_engaged{job="quorate", cluster="a", instance="m1"}'
        values: 0x120
      - series: 'quorate_brake_engaged{job="quorate", cluster="a", instance="m2"}'
        values: 1x120
      - series: 'quorate_containers_unplaced{job="quorate", cluster="a", instance="m1"}'
        values: 0x120
      - series: 'quorate_containers_unplaced{job="quorate", cluster="a", instance="m2"}'
        values: 1x120
      - series: 'quorate_uncovered_loss{job="quorate", cluster="a", instance="m1"}'
        values: 0x120
      - series: 'quorate_uncovered_loss{job="quorate", cluster="a", instance="m2"}'
        values: 1x120
      - series: 'quorate_storage_free_bytes{job="quorate", cluster="a", instance="m1", storage="shared", node="n1"}'
        values: 50x120
      - series: 'quorate_storage_free_bytes{job="quorate", cluster="a", instance="m2", storage="shared", node="n1"}'
        values: 5x120
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[30m])
        eval_time: 30m
        exp_samples: []

  - name: faults of the cluster fire once, and through a change of leader
    interval: 15s
    input_series:
      - series: 'quorate_raft_leader{job="quorate", cluster="a", instance="m1"}'
        values: 1x59 0x62
      - series: 'quorate_raft_leader{job="quorate", cluster="a", instance="m2"}'
        values: 0x61 1x60
      - series: 'quorate_storage_size_bytes{job="quorate", cluster="a", instance="m1", storage="shared", node="n1"}'
        values: 100x120
      - series: 'quorate_storage_size_bytes{job="quorate", cluster="a", instance="m2", storage="shared", node="n1"}'
        values: 100x120
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m1", health="fencing"}'
        values: 1x59 stale
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m2", health="fencing"}'
        values: 1x120
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m1", health="fenced"}'
        values: 1x59 stale
      - series: 'quorate_nodes{job="quorate", cluster="a", instance="m2", health="fenced"}'
        values: 1x120
      - series: 'quorate_brake_engaged{job="quorate", cluster="a", instance="m1"}'
        values: 1x59 stale
      - series: 'quorate_brake_engaged{job="quorate", cluster="a", instance="m2"}'
        values: 1x120
      - series: 'quorate_containers_unplaced{job="quorate", cluster="a", instance="m1"}'
        values: 1x59 stale
      - series: 'quorate_containers_unplaced{job="quorate", cluster="a", instance="m2"}'
        values: 1x120
      - series: 'quorate_uncovered_loss{job="quorate", cluster="a", instance="m1"}'
        values: 1x59 stale
      - series: 'quorate_uncovered_loss{job="quorate", cluster="a", instance="m2"}'
        values: 1x120
      - series: 'quorate_storage_free_bytes{job="quorate", cluster="a", instance="m1", storage="shared", node="n1"}'
        values: 5x59 stale
      - series: 'quorate_storage_free_bytes{job="quorate", cluster="a", instance="m2", storage="shared", node="n1"}'
        values: 5x120
      - series: 'quorate_service_addresses_down{job="quorate", cluster="a", instance="m1", service="www"}'
        values: 0 1x58 stale
      - series: 'quorate_service_addresses_down{job="quorate", cluster="a", instance="m2", service="www"}'
        values: _x62 1x60
      - series: 'quorate_service_member_ready{job="quorate", cluster="a", instance="m1", service="www", container="web"}'
        values: 1 0x58 stale
      - series: 'quorate_service_member_ready{job="quorate", cluster="a", instance="m2", service="www", container="web"}'
        values: _x62 0x60
      - series: 'quorate_disk_needs_operator{job="quorate", cluster="a", instance="m1", disk="data"}'
        values: 0 1x58 stale
      - series: 'quorate_disk_needs_operator{job="quorate", cluster="a", instance="m2", disk="data"}'
        values: _x62 1x60
      - series: 'quorate_disk_held{job="quorate", cluster="a", instance="m1", disk="data"}'
        values: 1 0x58 stale
      - series: 'quorate_disk_held{job="quorate", cluster="a", instance="m2", disk="data"}'
        values: _x62 0x60
      - series: 'quorate_disk_standbys{job="quorate", cluster="a", instance="m1", disk="data"}'
        values: 1 0x58 stale
      - series: 'quorate_disk_standbys{job="quorate", cluster="a", instance="m2", disk="data"}'
        values: _x62 0x60
      - series: 'quorate_backup_overdue{job="quorate", cluster="a", instance="m1", target="vault", kind="container", name="web"}'
        values: 0 1x58 stale
      - series: 'quorate_backup_overdue{job="quorate", cluster="a", instance="m2", target="vault", kind="container", name="web"}'
        values: _x62 1x60
      - series: 'quorate_backup_verify_failed{job="quorate", cluster="a", instance="m1", target="vault", kind="container", name="web"}'
        values: 0 1x58 stale
      - series: 'quorate_backup_verify_failed{job="quorate", cluster="a", instance="m2", target="vault", kind="container", name="web"}'
        values: _x62 1x60
      - series: 'quorate_backup_smeared{job="quorate", cluster="a", instance="m1", target="vault", kind="container", name="web"}'
        values: 0 1x58 stale
      - series: 'quorate_backup_smeared{job="quorate", cluster="a", instance="m2", target="vault", kind="container", name="web"}'
        values: _x62 1x60
      - series: 'quorate_backup_upkeep_failed{job="quorate", cluster="a", instance="m1", target="vault"}'
        values: 0 1x58 stale
      - series: 'quorate_backup_upkeep_failed{job="quorate", cluster="a", instance="m2", target="vault"}'
        values: _x62 1x60
      - series: 'quorate_alarms{job="quorate", cluster="a", instance="m1", kind="mirror-degraded", severity="warning"}'
        values: 0 1x58 stale
      - series: 'quorate_alarms{job="quorate", cluster="a", instance="m2", kind="mirror-degraded", severity="warning"}'
        values: _x62 1x60
      - series: 'quorate_alarms{job="quorate", cluster="a", instance="m2", kind="node-down", severity="critical"}'
        values: 1x120
    promql_expr_test:
      # An alert that the change had ended would still be pending at this time.
      - expr: ALERTS{alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateFencingStuck", severity="critical", cluster="a"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateBrakeEngaged", severity="critical", cluster="a"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateAlarm", severity="warning", cluster="a", kind="mirror-degraded"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateNodeDown", severity="warning", cluster="a"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateContainersUnplaced", severity="critical", cluster="a"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateNoFailoverRoom", severity="warning", cluster="a"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateStorageAlmostFull", severity="warning", cluster="a", storage="shared"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateServiceAddressDown", severity="critical", cluster="a", service="www"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateServiceNoBackend", severity="critical", cluster="a", service="www"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateDiskNeedsOperator", severity="critical", cluster="a", disk="data"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateDiskNotInUse", severity="warning", cluster="a", disk="data"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateDiskNoStandby", severity="warning", cluster="a", disk="data"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateBackupOverdue", severity="warning", cluster="a", target="vault", kind="container", name="web"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateBackupVerifyFailed", severity="warning", cluster="a", target="vault", kind="container", name="web"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateBackupSmeared", severity="warning", cluster="a", target="vault", kind="container", name="web"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateBackupUpkeepFailed", severity="warning", cluster="a", target="vault"}'
            value: 1

  - name: faults of members fire
    interval: 15s
    input_series:
      - series: 'quorate_raft_leader{job="quorate", cluster="a", instance="m1"}'
        values: 1x60
      - series: 'quorate_raft_term{job="quorate", cluster="a", instance="m1"}'
        values: 1+1x60
      - series: 'quorate_api_calls_refused_total{job="quorate", cluster="a", instance="m1"}'
        values: 0+5x60
      - series: 'quorate_store_append_seconds_bucket{job="quorate", cluster="a", instance="m1", le="0.3"}'
        values: 0x60
      - series: 'quorate_store_append_seconds_bucket{job="quorate", cluster="a", instance="m1", le="1.0"}'
        values: 0+10x60
      - series: 'quorate_store_append_seconds_bucket{job="quorate", cluster="a", instance="m1", le="+Inf"}'
        values: 0+10x60
      - series: 'up{job="quorate", cluster="a", instance="m2"}'
        values: 0x60
      - series: 'quorate_member_up{job="quorate", cluster="a", instance="m3"}'
        values: 0x60
      - series: 'quorate_raft_leader_known{job="quorate", cluster="a", instance="m4"}'
        values: 0x60
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateFrequentElections", severity="warning", cluster="a"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateApiOverloaded", severity="warning", cluster="a", job="quorate", instance="m1"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateStoreSlow", severity="warning", cluster="a", job="quorate", instance="m1"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateMemberDown", severity="warning", cluster="a", job="quorate", instance="m2"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateMemberDown", severity="warning", cluster="a", job="quorate", instance="m3"}'
            value: 1
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateMemberCutOff", severity="warning", cluster="a", job="quorate", instance="m4"}'
            value: 1

  - name: a cluster without a leader fires, although another cluster has one
    interval: 15s
    input_series:
      - series: 'up{job="quorate", cluster="a", instance="m1"}'
        values: 1x60
      - series: 'quorate_raft_leader{job="quorate", cluster="a", instance="m1"}'
        values: 0x60
      - series: 'quorate_raft_leader_known{job="quorate", cluster="a", instance="m1"}'
        values: 0x60
      - series: 'up{job="quorate", cluster="b", instance="b1"}'
        values: 1x60
      - series: 'quorate_raft_leader{job="quorate", cluster="b", instance="b1"}'
        values: 1x60
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateNoLeader", severity="critical", cluster="a"}'
            value: 1

  - name: a cluster of which no member answers has no leader
    interval: 15s
    input_series:
      - series: 'up{job="quorate", cluster="a", instance="m1"}'
        values: 0x60
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - labels: 'ALERTS{alertstate="firing", alertname="QuorateNoLeader", severity="critical", cluster="a"}'
            value: 1
