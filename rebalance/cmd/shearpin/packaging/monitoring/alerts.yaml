# Alerts for Prometheus: list this file under rule_files. It expects the metrics of one cluster, from its managers and its agents.
#
# The waits outlast the restart of a node or an agent. A counter may appear only with its first count, which increase() would miss.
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
      - alert: ShearpinNoManager
        expr: absent(shearpin_leader)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No manager can be scraped
          description: Without agents, nothing is replicated. The alerts about nodes are blind.
      - alert: ShearpinNodeDown
        expr: shearpin_node_up == 0 unless on (node) shearpin_node_failed_over
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Node {{ $labels.node }} is down'
          description: shearpin status says why, and whether a failover would lose data.
      - alert: ShearpinNodeFailedOver
        expr: shearpin_node_failed_over == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} is still failed over'
          description: Add it back or remove it. Until the next rebalance, replicas are missing.
      - alert: ShearpinVBucketsWithoutActive
        expr: shearpin_bucket_vbuckets{problem="no_active"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Vbuckets of {{ $labels.bucket }} have no active'
          description: Clients can neither read nor write them. shearpin status says what to do.
      - alert: ShearpinDurableWritesImpossible
        expr: shearpin_bucket_vbuckets{problem="not_durable"} > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'Vbuckets of {{ $labels.bucket }} take no durable writes'
          description: Less than a majority of their copies is up. Start the nodes, or rebalance.
      - alert: ShearpinReplicasMissing
        expr: shearpin_bucket_vbuckets{problem="too_few_replicas"} > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: 'Vbuckets of {{ $labels.bucket }} have too few replicas'
          description: A rebalance builds them.
      - alert: ShearpinReplicasOutOfSync
        expr: shearpin_bucket_vbuckets{problem="out_of_sync"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Replicas of {{ $labels.bucket }} are not in sync'
          description: A failover may be refused. shearpin status says why.
      - alert: ShearpinPossibleLoss
        expr: shearpin_bucket_vbuckets{problem="possible_loss"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.bucket }} may have lost acknowledged writes'
          description: shearpin status has the vbuckets and the time.
      - alert: ShearpinNodeFull
        expr: shearpin_node_problem{problem="full"} == 1 unless on (node) shearpin_node_failed_over
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Node {{ $labels.node }} is full'
          description: Writes fail, or its replicas fall behind.
      - alert: ShearpinNodeMemoryLow
        expr: shearpin_node_memory_used_bytes / (shearpin_node_memory_quota_bytes > 0) > 0.85
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} uses most of its quota'
          description: It will soon be full. Raise the quota, or add a node.
      - alert: ShearpinNodeDiskFilling
        expr: predict_linear(shearpin_node_disk_free_bytes[6h], 86400) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of node {{ $labels.node }} will be full within a day'
          description: Make room, or add a node.
      - alert: ShearpinAgentDisconnected
        expr: shearpin_node_agent_connected == 0 unless on (node) shearpin_node_failed_over
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'The agent of node {{ $labels.node }} takes no commands'
          description: If it isn't running, nothing is replicated into its node.
      - alert: ShearpinAgentWithoutManager
        expr: shearpin_agent_manager_silence_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'No manager commands the agent {{ $labels.instance }}'
          description: Replication goes on, but nothing is repaired.
      - alert: ShearpinReplicationDown
        expr: shearpin_replication_link_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.bucket }} is not replicated from {{ $labels.producer }} to {{ $labels.consumer }}'
          description: Replicas fall behind. shearpin tree has the last error.
      - alert: ShearpinStreamsNotComingUp
        expr: shearpin_replication_streams{state="adding"} > 0 unless on () shearpin_rebalance_in_progress == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Streams of {{ $labels.bucket }} from {{ $labels.producer }} to {{ $labels.consumer }} do not come up'
          description: Replicas fall behind. shearpin explain says what a vbucket waits for.
      - alert: ShearpinConnectionOutOfStep
        expr: |
          increase(shearpin_replication_restarts_total{reason!~"fenced|socket_closed"}[30m]) > 0
          or (shearpin_replication_restarts_total{reason!~"fenced|socket_closed"} > 0 unless shearpin_replication_restarts_total offset 30m)
        labels: {severity: warning}
        annotations:
          summary: 'A connection of {{ $labels.bucket }} into {{ $labels.consumer }} has crashed with {{ $labels.reason }}'
          description: It was restarted. The manager's page has its last frames.
      - alert: ShearpinRebalanceStuck
        expr: shearpin_rebalance_stuck == 1
        labels: {severity: warning}
        annotations:
          summary: The rebalance makes no progress
          description: shearpin status says what each vbucket waits for.
      - alert: ShearpinRebalanceFailed
        expr: |
          increase(shearpin_rebalance_total{outcome=~"failed|interrupted"}[1h]) > 0
          or (shearpin_rebalance_total{outcome=~"failed|interrupted"} > 0 unless shearpin_rebalance_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: 'A rebalance has ended as {{ $labels.outcome }}'
          description: shearpin reports has the cause.
      - alert: ShearpinDataNeedsDecision
        expr: shearpin_janitor_held_vbuckets{reason=~"conflict|stray|lost"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Vbuckets of {{ $labels.bucket }} are held: {{ $labels.reason }}'
          description: Somebody has to decide what happens to their data. shearpin explain lists the choices.
      - alert: ShearpinCopiesKept
        expr: shearpin_janitor_kept_vbuckets > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Extra copies of {{ $labels.bucket }} have data that their actives lack'
          description: They stay until somebody decides. shearpin explain lists the choices.
      - alert: ShearpinVBucketsWaitForNodes
        expr: shearpin_janitor_held_vbuckets{reason=~"unknown|waiting"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Vbuckets of {{ $labels.bucket }} cannot be repaired'
          description: Nodes that they depend on do not answer.
      - alert: ShearpinRepairsDoNotSettle
        expr: sum without (kind) (increase(shearpin_janitor_fixes_total[5m])) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: The janitor repairs again and again
          description: Something keeps breaking what it repairs. shearpin events says what.
      - alert: ShearpinProcessesLinger
        expr: shearpin_actor_lingering > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Code of dead processes still runs in {{ $labels.instance }}'
          description: That is a bug. Please report it, with the file from shearpin collect.
