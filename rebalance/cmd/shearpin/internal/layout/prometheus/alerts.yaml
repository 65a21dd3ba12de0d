# Alerts for Prometheus: list this file under rule_files. It expects the metrics of one cluster, from its managers and its agents.
#
# The waits outlast the restart of a node or an agent, but those for a node that is down end before its automatic failover.
# A node that has handed over for a reboot is failed over too, but raises no alert until it is overdue.
# A counter may appear only with its first count, which increase() would miss.
# A range still has samples after its series has ended, so every rule with a range also requires a current sample.
groups:
  - name: shearpin
    rules:
      - alert: ShearpinNoLeader
        expr: max by (job) (shearpin_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No manager leads
          description: Clients and replication go on, but nothing is repaired. shearpin status says why.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-lost-manager
      # A standby only has the first of these metrics, and a program that embeds the library only the second.
      - alert: ShearpinNoManager
        expr: absent(shearpin_leader) and absent(shearpin_rebalance_in_progress)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No manager can be scraped
          description: Without agents, nothing is replicated. The alerts about nodes are blind.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-lost-manager
      - alert: ShearpinNodeDown
        expr: |
          shearpin_node_up == 0 unless on (node) (shearpin_node_failed_over unless on () shearpin_rebuild_start_time_seconds)
          unless shearpin_node_handed_over
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Node {{ $labels.node }} is down'
          description: shearpin status says why, and whether a failover would lose data.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#replace-a-node-that-is-down
      - alert: ShearpinNodeFailedOver
        expr: shearpin_node_failed_over == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} is still failed over'
          description: Add it back or remove it. Until the next rebalance, replicas are missing.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/operations.md#after-a-failover
      - alert: ShearpinFailedOverAutomatically
        expr: |
          shearpin_auto_failover_count > 0 unless shearpin_auto_failover_count <= sum without (node) (shearpin_node_handed_over)
          or sum without (node) (shearpin_auto_failover_released)
        labels: {severity: warning}
        annotations:
          summary: A node was failed over automatically
          description: shearpin status tells what happened, and what is left to do.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/auto-failover.md#the-morning-after
      - alert: ShearpinAutoFailoverRefused
        expr: shearpin_auto_failover_refused{reason!="maintenance"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Automatic failover is refused: {{ $labels.reason }}'
          description: >-
            Nodes are down, and a person has to decide.
            {{ range printf "shearpin_auto_failover_waiting{job=%q,instance=%q}" $labels.job $labels.instance | query | sortByLabel "bucket" -}}
            Bucket {{ .Labels.bucket }} is waiting. {{ end }}shearpin status says why.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/auto-failover.md#refusals
      - alert: ShearpinNoAutoFailoversLeft
        expr: shearpin_auto_failover_left == 0 unless shearpin_auto_failover_count <= sum without (node) (shearpin_node_handed_over)
        labels: {severity: warning}
        annotations:
          summary: No automatic failovers are left
          description: The next node that fails stays down. A complete rebalance resets the count.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/auto-failover.md#the-morning-after
      - alert: ShearpinWaitingForRebuild
        expr: |
          sum(shearpin_bucket_vbuckets{problem="not_durable"}) > 0 and on () shearpin_rebuild_start_time_seconds
          unless on () shearpin_auto_failover_count <= sum without (node) (shearpin_node_handed_over)
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} vbuckets take no durable writes until their replicas are rebuilt'
          description: 'The rebuild is due at {{ with query "shearpin_rebuild_start_time_seconds" }}{{ . | first | value | humanizeTimestamp }}{{ end }}.'
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/auto-failover.md#the-rebuild
      - alert: ShearpinVBucketsWithoutActive
        expr: shearpin_bucket_vbuckets{problem="no_active"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Vbuckets of {{ $labels.bucket }} have no active'
          description: Clients can neither read nor write them. shearpin status says what to do.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#replace-a-node-that-is-down
      - alert: ShearpinDurableWritesImpossible
        expr: shearpin_bucket_vbuckets{problem="not_durable"} > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'Vbuckets of {{ $labels.bucket }} take no durable writes'
          description: Less than a majority of their copies is up. Start the nodes, or rebalance.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/operations.md#after-a-failover
      - alert: ShearpinReplicasMissing
        expr: shearpin_bucket_vbuckets{problem="too_few_replicas"} > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: 'Vbuckets of {{ $labels.bucket }} have too few replicas'
          description: A rebalance builds them.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/operations.md#after-a-failover
      - alert: ShearpinReplicasOutOfSync
        expr: shearpin_bucket_vbuckets{problem="out_of_sync"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Replicas of {{ $labels.bucket }} are not in sync'
          description: A failover may be refused. shearpin status says why.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/operations.md#which-copies-may-lack-changes
      - alert: ShearpinPossibleLoss
        expr: shearpin_bucket_vbuckets{problem="possible_loss"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.bucket }} may have lost acknowledged writes'
          description: shearpin status has the vbuckets and the time. shearpin buckets acknowledge-loss ends this alert.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/copies.md#copies-that-have-diverged
      - alert: ShearpinClientsCannotWork
        expr: shearpin_client_problem == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'New clients cannot work{{ with $labels.node }} on node {{ . }}{{ end }}: {{ $labels.kind }}'
          description: Open connections may still work, but an application that starts now fails. shearpin status has the cause and the cure.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#clients-that-cant-connect
      - alert: ShearpinNodeNotPersisting
        expr: shearpin_node_problem{problem="not_persisting"} == 1 unless on (node) shearpin_node_failed_over
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Node {{ $labels.node }} has stopped writing to disk'
          description: Its latest changes are only in memory, so don't restart its engine yet. shearpin status says how to save them.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#an-engine-that-doesnt-write-to-disk
      - alert: ShearpinChangesNotPersisted
        expr: shearpin_bucket_unpersisted_age_seconds >= 300 unless on (node) shearpin_node_problem{problem="not_persisting"} == 1
        labels: {severity: warning}
        annotations:
          summary: 'Changes to {{ $labels.bucket }} have waited for the disk of node {{ $labels.node }} for five minutes'
          description: A crash would lose them on that node. Its disk is too slow or full, or its engine has stopped writing this bucket.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#an-engine-that-doesnt-write-to-disk
      - alert: ShearpinNodeFull
        expr: shearpin_node_problem{problem="full"} == 1 unless on (node) shearpin_node_failed_over
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Node {{ $labels.node }} is full'
          description: Writes fail, or its replicas fall behind.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-full-disk
      - alert: ShearpinNodeUnreliable
        expr: max by (node, problem) (max_over_time(shearpin_node_problem{problem=~"flapping|disk"}[5m])) == 1 and on (node) shearpin_node_up unless on (node) shearpin_node_failed_over
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} is unreliable: {{ $labels.problem }}'
          description: It keeps going down, or can't read its disk. The log of its engine says why.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#replace-a-node-that-works
      - alert: ShearpinNodeMemoryLow
        expr: shearpin_node_memory_used_bytes / (shearpin_node_memory_quota_bytes > 0) > 0.85
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} uses most of its quota'
          description: It will soon be full. Raise the quota, or add a node.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/buckets.md#buckets
      - alert: ShearpinNodeDiskFilling
        expr: predict_linear(shearpin_node_disk_free_bytes[6h], 86400) < 0 and shearpin_node_disk_free_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of node {{ $labels.node }} will be full within a day'
          description: Make room, or add a node.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-full-disk
      - alert: ShearpinNodeDiskNearlyFull
        expr: shearpin_node_disk_free_bytes / shearpin_node_disk_size_bytes <= 0.1 and on (node) shearpin_node_up == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of node {{ $labels.node }} is at least 90% full'
          description: Compaction needs free space, and writes fail on a full disk. Make room, or add a node.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-full-disk
      - alert: ShearpinMachineMemoryLow
        expr: shearpin_node_machine_memory_available_bytes / shearpin_node_machine_memory_bytes <= 0.15 and on (node) shearpin_node_up == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The machine of node {{ $labels.node }} uses at least 85% of its memory'
          description: Lower the quotas, or add memory.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#machines
      - alert: ShearpinMachineMemoryExhausted
        expr: shearpin_node_machine_memory_available_bytes / shearpin_node_machine_memory_bytes <= 0.1 and on (node) shearpin_node_up == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The machine of node {{ $labels.node }} uses at least 90% of its memory'
          description: Its engine may be killed. Lower the quotas, or add memory.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#machines
      - alert: ShearpinQuotasExceedMachine
        expr: shearpin_node_memory_quota_bytes > 0.8 * shearpin_node_machine_memory_bytes > shearpin_node_machine_memory_bytes - 2^30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The quotas of node {{ $labels.node }} do not fit its machine'
          description: Its engine may be killed when the buckets fill up. Lower the quotas, or add memory.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#machines
      - alert: ShearpinConnectionsRunningOut
        expr: shearpin_node_connections / shearpin_node_connections_limit >= 0.9 and on (node) shearpin_node_up == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} will soon refuse {{ $labels.pool }} connections'
          description: Find the application that opens them, or raise the limit in the settings of the engine.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#machines
      - alert: ShearpinClocksDiffer
        expr: abs(shearpin_node_clock_offset_seconds) > 1 and on (node) shearpin_node_up == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The clock of node {{ $labels.node }} differs from that of the manager'
          description: Documents may expire too early or too late. Check the time service on both machines.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#machines
      - alert: ShearpinAgentDisconnected
        expr: shearpin_node_agent_connected == 0 unless on (node) shearpin_node_failed_over
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'The agent of node {{ $labels.node }} takes no commands'
          description: If it isn't running, nothing is replicated into its node.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#runbooks
      - alert: ShearpinAgentWithoutManager
        expr: shearpin_agent_manager_silence_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'No manager commands the agent {{ $labels.instance }}'
          description: Replication goes on, but nothing is repaired.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-lost-manager
      - alert: ShearpinReplicationDown
        expr: shearpin_replication_link_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.bucket }} is not replicated from {{ $labels.producer }} to {{ $labels.consumer }}'
          description: Replicas fall behind. shearpin tree has the last error.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/copies.md#are-the-replicas-complete
      - alert: ShearpinStreamsNotComingUp
        expr: shearpin_replication_streams{state="adding"} > 0 unless on () shearpin_rebalance_in_progress == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Streams of {{ $labels.bucket }} from {{ $labels.producer }} to {{ $labels.consumer }} do not come up'
          description: Replicas fall behind. shearpin explain says what a vbucket waits for.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/copies.md#are-the-replicas-complete
      - alert: ShearpinConnectionOutOfStep
        expr: |
          increase(shearpin_replication_restarts_total{reason!~"fenced|socket_closed"}[30m]) > 0 and shearpin_replication_restarts_total
          or (shearpin_replication_restarts_total{reason!~"fenced|socket_closed"} > 0 unless shearpin_replication_restarts_total offset 30m)
        labels: {severity: warning}
        annotations:
          summary: 'A connection of {{ $labels.bucket }} into {{ $labels.consumer }} has crashed with {{ $labels.reason }}'
          description: It was restarted. The manager's page has its last frames.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#when-a-connection-has-crashed
      - alert: ShearpinRebalanceStuck
        expr: shearpin_rebalance_stuck == 1
        labels: {severity: warning}
        annotations:
          summary: The rebalance makes no progress
          description: shearpin status says what each vbucket waits for.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#progress
      - alert: ShearpinRebalanceFailed
        expr: |
          increase(shearpin_rebalance_total{outcome=~"failed|interrupted"}[1h]) > 0 and shearpin_rebalance_total
          or (shearpin_rebalance_total{outcome=~"failed|interrupted"} > 0 unless shearpin_rebalance_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: 'A rebalance has ended as {{ $labels.outcome }}'
          description: shearpin reports has the cause.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-rebalance-that-failed
      - alert: ShearpinDataNeedsDecision
        expr: shearpin_janitor_held_vbuckets{reason=~"conflict|stray|lost"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Vbuckets of {{ $labels.bucket }} are held: {{ $labels.reason }}'
          description: Somebody has to decide what happens to their data. shearpin explain lists the choices.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/copies.md#copies-that-have-diverged
      - alert: ShearpinCopiesKept
        expr: shearpin_janitor_kept_vbuckets > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Extra copies of {{ $labels.bucket }} have data that their actives lack'
          description: They stay until somebody decides. shearpin explain lists the choices.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/copies.md#copies-that-have-diverged
      - alert: ShearpinVBucketsWaitForNodes
        expr: shearpin_janitor_held_vbuckets{reason=~"unknown|waiting"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Vbuckets of {{ $labels.bucket }} cannot be repaired'
          description: Nodes that they depend on do not answer.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#replace-a-node-that-is-down
      - alert: ShearpinRepairsDoNotSettle
        expr: sum without (kind) (increase(shearpin_janitor_fixes_total[5m]) and shearpin_janitor_fixes_total) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: The janitor repairs again and again
          description: Something keeps breaking what it repairs. shearpin events says what.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#the-event-log
      - alert: ShearpinProcessesLinger
        expr: shearpin_actor_lingering > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Code of dead processes still runs in {{ $labels.instance }}'
          description: That is a bug. Please report it, with the file from shearpin collect.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/reference.md#bug-reports
      - alert: ShearpinStandbyLost
        expr: shearpin_standbys_lost > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A standby is missing or not fit to lead
          description: The leader may have no successor. shearpin status says more.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/managers.md#trouble
      - alert: ShearpinStrayManager
        expr: shearpin_stray_managers > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A retired or unlisted manager is running
          description: Stop and disable the services on its machine. shearpin status says which.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/managers.md#several-managers
      - alert: ShearpinEtcdFailing
        expr: shearpin_etcd_members_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member of etcd cannot be used
          description: It is down, full, or belongs to another etcd cluster. shearpin status says which.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/managers.md#trouble
      - alert: ShearpinLostMachineAnswers
        expr: shearpin_lost_machines_answering > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A machine that was declared lost answers again
          description: Clients that reach it read old data, and their writes are lost. Turn it off. shearpin status says which.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#two-machines-are-lost
      - alert: ShearpinCertificateExpires
        expr: shearpin_certificate_warning_timestamp_seconds < time()
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires soon, or has expired
          description: The label key names the chain, and shearpin status the certificate, which may be an issuer. Replace it.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/engines.md#certificates
      # This covers engines whose files no agent knows. It is silent while the previous alert fires, which usually has the same cause.
      - alert: ShearpinPortCertificateExpires
        expr: |
          shearpin_port_certificate_warning_timestamp_seconds < time()
          unless on () shearpin_certificate_warning_timestamp_seconds < time()
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A certificate at {{ $labels.addr }} expires soon, or has expired'
          description: No new client can connect after that. shearpin status says which certificate of the chain it is.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/engines.md#certificates
      - alert: ShearpinBackupTooOld
        expr: abs(time() - shearpin_backup_completed_timestamp_seconds) > 36 * 3600
        labels: {severity: warning}
        annotations:
          summary: The last complete backup of {{ $labels.bucket }} is more than 36 hours old
          description: A night has been missed. Look at the timer, and at the machine that makes the backups.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/backup.md#when-backups-stop
      # The wait gives a new bucket time for its first nightly backup.
      - alert: ShearpinBackupMissing
        expr: shearpin_backup_missing == 1
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: The cluster has had backups, but {{ $labels.bucket }} has none
          description: It was never backed up, or only on a machine that has left. shearpin backup create-cluster saves all buckets.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/backup.md#when-backups-stop
      - alert: ShearpinBackupFailed
        expr: shearpin_backup_failed == 1
        labels: {severity: warning}
        annotations:
          summary: The last backup of {{ $labels.bucket }} failed
          description: shearpin status says why. The next backup without an error ends this alert.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/backup.md#when-backups-stop
      - alert: ShearpinCopiesDiffer
        expr: shearpin_verify_differing_vbuckets > 0
        labels: {severity: warning}
        annotations:
          summary: Copies of {{ $labels.bucket }} on {{ $labels.node }} differ from other copies
          description: Either side may be right. shearpin status names the vbuckets. Choose before the next rebalance.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#copies-that-differ
      - alert: ShearpinCopyUnreadable
        expr: shearpin_verify_unreadable_vbuckets > 0
        labels: {severity: critical}
        annotations:
          summary: Documents of {{ $labels.bucket }} on {{ $labels.node }} cannot be read from disk
          description: shearpin status names the vbuckets, and the copies to keep. Check the disk too.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#copies-that-differ
      - alert: ShearpinCompactionFailing
        expr: shearpin_compaction_failing_files > 0
        labels: {severity: warning}
        annotations:
          summary: Files of {{ $labels.bucket }} on {{ $labels.node }} cannot be compacted, and keep growing
          description: The disk lacks room, or the files are damaged. shearpin status names the vbuckets, and what to do.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#compactions-that-fail
      - alert: ShearpinComparisonOverdue
        expr: shearpin_verify_overdue == 1
        labels: {severity: warning}
        annotations:
          summary: The copies of {{ $labels.bucket }} have not all been compared for two intervals
          description: shearpin status says when the last pass ended, and what is in the way.
          runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#copies-that-differ
