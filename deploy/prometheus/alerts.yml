# Alert rules for Prometheus. They expect the job `quorate`, which scrapes every member every 15 s. The label `cluster`
# tells several clusters apart. See docs/operate/monitoring.md.
#
# Alerts about the whole cluster use only the leader's figures, because those of other members may be outdated. They drop
# the label `instance` and look back one minute, so that a change of leader neither ends an alert nor restarts its `for`.
groups:
  - name: quorate-members
    rules:
      - alert: QuorateNoLeader
        expr: max by (cluster) (up{job="quorate"}) unless on (cluster) quorate_raft_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No member that Prometheus reaches is the leader
          description: Without a leader nothing fails over. Run `quoratectl cluster status`.

      - alert: QuorateMemberDown
        expr: up{job="quorate"} == 0 or quorate_member_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.instance }} does not answer, or is in no cluster
          description: Run `systemctl status quorated` there, and check the token and the CA that Prometheus uses.

      - alert: QuorateMemberCutOff
        expr: quorate_raft_leader_known == 0 and on (cluster) quorate_raft_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.instance }} has no contact with the leader
          description: Run `quoratectl validate` to check the connections between members.

      - alert: QuorateFrequentElections
        expr: max by (cluster) (changes(quorate_raft_term[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: There were more than 5 elections in 15 minutes
          description: Run `quoratectl validate` to check the disks and connections of the members.

      - alert: QuorateStoreSlow
        expr: histogram_quantile(0.99, rate(quorate_store_append_seconds_bucket[5m])) > 0.3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.instance }} needs more than 300 ms for some writes to its disk
          description: Give its data directory a faster disk, or one that containers do not use.

      - alert: QuorateApiOverloaded
        expr: rate(quorate_api_calls_refused_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.instance }} refuses API calls because of overload
          description: Find the client that sends too many calls.

  - name: quorate-nodes
    rules:
      - alert: QuorateFencingStuck
        expr: |
          min_over_time(
            max by (cluster) (quorate_nodes{health="fencing"} and on (cluster, instance) quorate_raft_leader == 1)[1m:15s]
          ) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The fencing of a node does not finish
          description: Its containers cannot fail over until then. Run `quoratectl node list`.

      - alert: QuorateBrakeEngaged
        expr: |
          min_over_time(
            max by (cluster) (quorate_brake_engaged and on (cluster, instance) quorate_raft_leader == 1)[1m:15s]
          ) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Many nodes fell silent at once, so none is fenced by time
          description: Check the network, and run `quoratectl cluster status`.

      - alert: QuorateAlarm
        expr: |
          min_over_time(
            max by (cluster, kind, severity) (
              quorate_alarms{kind!~"backup-.*|brake-engaged|fencing-awaits-operator|member-unreachable|no-reserve|node-down|node-off"}
            )[1m:15s]
          ) > 0
        for: 5m
        annotations:
          summary: The cluster has an alarm of kind {{ $labels.kind }}
          description: Run `quoratectl alarms`.

      - alert: QuorateNodeDown
        expr: |
          min_over_time(
            max by (cluster) (quorate_nodes{health="fenced"} and on (cluster, instance) quorate_raft_leader == 1)[1m:15s]
          ) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A node is fenced and has not returned
          description: Run `quoratectl node list`.

      - alert: QuorateContainersUnplaced
        expr: |
          min_over_time(
            max by (cluster) (quorate_containers_unplaced and on (cluster, instance) quorate_raft_leader == 1)[1m:15s]
          ) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Containers wait for a node
          description: Run `quoratectl container list`, then `quoratectl container why NAME`.

      - alert: QuorateNoFailoverRoom
        expr: |
          min_over_time(
            max by (cluster) (quorate_uncovered_loss and on (cluster, instance) quorate_raft_leader == 1)[1m:15s]
          ) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The cluster has no failover capacity for the loss of a node
          description: Add a node or stop containers. `quoratectl cluster status` has the details.

      - alert: QuorateStorageAlmostFull
        expr: |
          max_over_time(
            min by (cluster, storage) (
              quorate_storage_free_bytes / quorate_storage_size_bytes and on (cluster, instance) quorate_raft_leader == 1
            )[1m:15s]
          ) < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Storage {{ $labels.storage }} has less than 10% free
          description: Run `quoratectl storage show {{ $labels.storage }}`.

  - name: quorate-services
    rules:
      - alert: QuorateServiceAddressDown
        expr: min by (cluster, service) (min_over_time(quorate_service_addresses_down[1m])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No node serves a VIP of service {{ $labels.service }}
          description: Run `quoratectl service show {{ $labels.service }}`.

      - alert: QuorateServiceNoBackend
        expr: max by (cluster, service) (max_over_time(quorate_service_member_ready[1m])) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No backend of service {{ $labels.service }} is ready
          description: Run `quoratectl service show {{ $labels.service }}`.

  - name: quorate-disks
    rules:
      - alert: QuorateDiskNeedsOperator
        expr: min by (cluster, disk) (min_over_time(quorate_disk_needs_operator[1m])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Every member of shared disk {{ $labels.disk }} has failed, or its holder does not release it
          description: Run `quoratectl disk show {{ $labels.disk }}`.

      # A disk may be unused on purpose, and one with several readers needs no standby. So these two report only a loss.
      - alert: QuorateDiskNotInUse
        expr: |
          max by (cluster, disk) (max_over_time(quorate_disk_held[1m])) == 0
          and max by (cluster, disk) (max_over_time(quorate_disk_held[1d])) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Shared disk {{ $labels.disk }} is no longer in use
          description: Run `quoratectl disk show {{ $labels.disk }}`.

      - alert: QuorateDiskNoStandby
        expr: |
          max by (cluster, disk) (max_over_time(quorate_disk_standbys[1m])) == 0
          and max by (cluster, disk) (max_over_time(quorate_disk_standbys[1d])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Shared disk {{ $labels.disk }} has lost its last standby
          description: Run `quoratectl disk show {{ $labels.disk }}`.

  - name: quorate-backups
    rules:
      - alert: QuorateBackupOverdue
        expr: min by (cluster, target, kind, name) (min_over_time(quorate_backup_overdue[1m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The backup of {{ $labels.kind }} {{ $labels.name }} on {{ $labels.target }} is overdue
          description: Run `quoratectl backup status`.

      - alert: QuorateBackupVerifyFailed
        expr: min by (cluster, target, kind, name) (min_over_time(quorate_backup_verify_failed[1m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The backup of {{ $labels.kind }} {{ $labels.name }} on {{ $labels.target }} has failed its verification
          description: Run `quoratectl backup status`.

      - alert: QuorateBackupUpkeepFailed
        expr: min by (cluster, target) (min_over_time(quorate_backup_upkeep_failed[1m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The maintenance of backup target {{ $labels.target }} has failed
          description: Run `quoratectl backup target list`.

      - alert: QuorateBackupSmeared
        expr: min by (cluster, target, kind, name) (min_over_time(quorate_backup_smeared[1m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The last backup of {{ $labels.kind }} {{ $labels.name }} on {{ $labels.target }} is not crash-consistent
          description: Allow a longer pause with `quoratectl backup schedule --pause-max`, or use a file system with reflinks.
