# Each alert is silent while all is well or trouble passes, and fires when it stays. There is a sample every minute.
rule_files: [../../internal/layout/prometheus/alerts.yaml]
tests:
  - input_series:
      - {series: 'shearpin_leader{job="shearpin",instance="m0"}', values: 1x30 0x60}
      - {series: 'shearpin_leader{job="shearpin",instance="m1"}', values: 0x90}
    alert_rule_test:
      - {alertname: ShearpinNoLeader, eval_time: 12m}
      - {alertname: ShearpinNoLeader, eval_time: 29m}
      - alertname: ShearpinNoLeader
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: shearpin}
            exp_annotations:
              summary: No manager leads
              description: Clients and replication go on, but nothing is repaired. shearpin status says why.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-lost-manager
  - input_series:
      - {series: 'shearpin_leader', values: 1x29 stale}
    alert_rule_test:
      - {alertname: ShearpinNoManager, eval_time: 12m}
      - {alertname: ShearpinNoManager, eval_time: 29m}
      - alertname: ShearpinNoManager
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No manager can be scraped
              description: Without agents, nothing is replicated. The alerts about nodes are blind.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-lost-manager
  - input_series:
      - {series: 'shearpin_node_up{node="n1"}', values: 1x10 0 1x18 0x60}
      - {series: 'shearpin_node_up{node="n2"}', values: 0x90}
      - {series: 'shearpin_node_failed_over{node="n2"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinNodeDown, eval_time: 12m}
      - {alertname: ShearpinNodeDown, eval_time: 29m}
      - alertname: ShearpinNodeDown
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, node: n1}
            exp_annotations:
              summary: Node n1 is down
              description: shearpin status says why, and whether a failover would lose data.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#replace-a-node-that-is-down
  - input_series:
      - {series: 'shearpin_node_failed_over{node="n1"}', values: 1x14 stale _x14 1x60}
    alert_rule_test:
      - {alertname: ShearpinNodeFailedOver, eval_time: 14m}
      - {alertname: ShearpinNodeFailedOver, eval_time: 29m}
      - alertname: ShearpinNodeFailedOver
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: n1}
            exp_annotations:
              summary: Node n1 is still failed over
              description: Add it back or remove it. Until the next rebalance, replicas are missing.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/operations.md#after-a-failover
  - input_series:
      - {series: 'shearpin_node_problem{node="n1",problem="full"}', values: _x30 1x60}
      - {series: 'shearpin_node_problem{node="n2",problem="slow"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinNodeFull, eval_time: 12m}
      - {alertname: ShearpinNodeFull, eval_time: 29m}
      - alertname: ShearpinNodeFull
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, node: n1, problem: full}
            exp_annotations:
              summary: Node n1 is full
              description: Writes fail, or its replicas fall behind.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-full-disk
  - input_series:
      - {series: 'shearpin_node_memory_used_bytes{node="n1"}', values: 80x30 90x60}
      - {series: 'shearpin_node_memory_quota_bytes{node="n1"}', values: 100x90}
      - {series: 'shearpin_node_memory_used_bytes{node="n2"}', values: 5x90}
      - {series: 'shearpin_node_memory_quota_bytes{node="n2"}', values: 0x90}
    alert_rule_test:
      - {alertname: ShearpinNodeMemoryLow, eval_time: 14m}
      - {alertname: ShearpinNodeMemoryLow, eval_time: 29m}
      - alertname: ShearpinNodeMemoryLow
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: n1}
            exp_annotations:
              summary: Node n1 uses most of its quota
              description: It will soon be full. Raise the quota, or add a node.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/buckets.md#buckets
  - input_series:
      - {series: 'shearpin_node_disk_free_bytes{node="n1"}', values: 10000x30 10000-100x60}
    alert_rule_test:
      - {alertname: ShearpinNodeDiskFilling, eval_time: 14m}
      - {alertname: ShearpinNodeDiskFilling, eval_time: 29m}
      - alertname: ShearpinNodeDiskFilling
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: n1}
            exp_annotations:
              summary: The disk of node n1 will be full within a day
              description: Make room, or add a node.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-full-disk
  - input_series:
      - {series: 'shearpin_node_agent_connected{node="n1"}', values: 1x10 0x1 1x17 0x60}
      - {series: 'shearpin_node_agent_connected{node="n2"}', values: 0x90}
      - {series: 'shearpin_node_failed_over{node="n2"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinAgentDisconnected, eval_time: 12m}
      - {alertname: ShearpinAgentDisconnected, eval_time: 29m}
      - alertname: ShearpinAgentDisconnected
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, node: n1}
            exp_annotations:
              summary: The agent of node n1 takes no commands
              description: If it isn't running, nothing is replicated into its node.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#runbooks
  - input_series:
      - {series: 'shearpin_agent_manager_silence_seconds{instance="a1"}', values: 0x10 50 0x18 0+60x60}
    alert_rule_test:
      - {alertname: ShearpinAgentWithoutManager, eval_time: 12m}
      - {alertname: ShearpinAgentWithoutManager, eval_time: 29m}
      - alertname: ShearpinAgentWithoutManager
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a1}
            exp_annotations:
              summary: No manager commands the agent a1
              description: Replication goes on, but nothing is repaired.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-lost-manager
  - input_series:
      - {series: 'shearpin_replication_link_up{bucket="orders",producer="n0",consumer="n1"}', values: 1x10 0x3 1x15 0x60}
    alert_rule_test:
      - {alertname: ShearpinReplicationDown, eval_time: 14m}
      - {alertname: ShearpinReplicationDown, eval_time: 29m}
      - alertname: ShearpinReplicationDown
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders, producer: n0, consumer: n1}
            exp_annotations:
              summary: orders is not replicated from n0 to n1
              description: Replicas fall behind. shearpin tree has the last error.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/copies.md#are-the-replicas-complete
  - input_series:
      - {series: 'shearpin_replication_streams{bucket="orders",producer="n0",consumer="n1",state="adding"}', values: 3x90}
      - {series: 'shearpin_rebalance_in_progress', values: 1x30 0x60}
    alert_rule_test:
      - {alertname: ShearpinStreamsNotComingUp, eval_time: 14m}
      - {alertname: ShearpinStreamsNotComingUp, eval_time: 29m}
      - alertname: ShearpinStreamsNotComingUp
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders, producer: n0, consumer: n1, state: adding}
            exp_annotations:
              summary: Streams of orders from n0 to n1 do not come up
              description: Replicas fall behind. shearpin explain says what a vbucket waits for.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/copies.md#are-the-replicas-complete
  - input_series:
      - {series: 'shearpin_replication_restarts_total{bucket="orders",consumer="n1",reason="unknown_opaque"}', values: _x35 1x60}
      - {series: 'shearpin_replication_restarts_total{bucket="orders",consumer="n1",reason="fenced"}', values: 0+1x90}
    alert_rule_test:
      - {alertname: ShearpinConnectionOutOfStep, eval_time: 12m}
      - {alertname: ShearpinConnectionOutOfStep, eval_time: 29m}
      - alertname: ShearpinConnectionOutOfStep
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders, consumer: n1, reason: unknown_opaque}
            exp_annotations:
              summary: A connection of orders into n1 has crashed with unknown_opaque
              description: It was restarted. The manager's page has its last frames.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#when-a-connection-has-crashed
  - input_series:
      - {series: 'shearpin_rebalance_stuck', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShearpinRebalanceStuck, eval_time: 12m}
      - {alertname: ShearpinRebalanceStuck, eval_time: 29m}
      - alertname: ShearpinRebalanceStuck
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The rebalance makes no progress
              description: shearpin status says what each vbucket waits for.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#progress
  - input_series:
      - {series: 'shearpin_rebalance_total{outcome="failed"}', values: 0x30 1x60}
      - {series: 'shearpin_rebalance_total{outcome="complete"}', values: 0+1x90}
    alert_rule_test:
      - {alertname: ShearpinRebalanceFailed, eval_time: 12m}
      - {alertname: ShearpinRebalanceFailed, eval_time: 29m}
      - alertname: ShearpinRebalanceFailed
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, outcome: failed}
            exp_annotations:
              summary: A rebalance has ended as failed
              description: shearpin reports has the cause.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-rebalance-that-failed
  - input_series:
      - {series: 'shearpin_janitor_held_vbuckets{bucket="orders",reason="conflict"}', values: 0x30 2x60}
      - {series: 'shearpin_janitor_held_vbuckets{bucket="orders",reason="waiting"}', values: 5x90}
    alert_rule_test:
      - {alertname: ShearpinDataNeedsDecision, eval_time: 12m}
      - {alertname: ShearpinDataNeedsDecision, eval_time: 29m}
      - alertname: ShearpinDataNeedsDecision
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, bucket: orders, reason: conflict}
            exp_annotations:
              summary: 'Vbuckets of orders are held: conflict'
              description: Somebody has to decide what happens to their data. shearpin explain lists the choices.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/copies.md#copies-that-have-diverged
  - input_series:
      - {series: 'shearpin_janitor_kept_vbuckets{bucket="orders"}', values: 0x30 2x60}
    alert_rule_test:
      - {alertname: ShearpinCopiesKept, eval_time: 12m}
      - {alertname: ShearpinCopiesKept, eval_time: 29m}
      - alertname: ShearpinCopiesKept
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders}
            exp_annotations:
              summary: Extra copies of orders have data that their actives lack
              description: They stay until somebody decides. shearpin explain lists the choices.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/copies.md#copies-that-have-diverged
  - input_series:
      - {series: 'shearpin_janitor_held_vbuckets{bucket="orders",reason="waiting"}', values: 0x10 4x5 0x13 4x60}
    alert_rule_test:
      - {alertname: ShearpinVBucketsWaitForNodes, eval_time: 14m}
      - {alertname: ShearpinVBucketsWaitForNodes, eval_time: 29m}
      - alertname: ShearpinVBucketsWaitForNodes
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders, reason: waiting}
            exp_annotations:
              summary: Vbuckets of orders cannot be repaired
              description: Nodes that they depend on do not answer.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#replace-a-node-that-is-down
  - input_series:
      - {series: 'shearpin_janitor_fixes_total{kind="state"}', values: 0x5 50x24 50+1x60}
    alert_rule_test:
      - {alertname: ShearpinRepairsDoNotSettle, eval_time: 14m}
      - {alertname: ShearpinRepairsDoNotSettle, eval_time: 29m}
      - alertname: ShearpinRepairsDoNotSettle
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The janitor repairs again and again
              description: Something keeps breaking what it repairs. shearpin events says what.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#the-event-log
  - input_series:
      - {series: 'shearpin_actor_lingering{instance="m0"}', values: 0x10 1x2 0x16 1x60}
    alert_rule_test:
      - {alertname: ShearpinProcessesLinger, eval_time: 14m}
      - {alertname: ShearpinProcessesLinger, eval_time: 29m}
      - alertname: ShearpinProcessesLinger
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: m0}
            exp_annotations:
              summary: Code of dead processes still runs in m0
              description: That is a bug. Please report it, with the file from shearpin collect.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/reference.md#bug-reports
  - input_series:
      - {series: 'shearpin_bucket_vbuckets{bucket="orders",problem="no_active"}', values: 0x29 8x60}
    alert_rule_test:
      - {alertname: ShearpinVBucketsWithoutActive, eval_time: 29m}
      - alertname: ShearpinVBucketsWithoutActive
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, bucket: orders, problem: no_active}
            exp_annotations:
              summary: Vbuckets of orders have no active
              description: Clients can neither read nor write them. shearpin status says what to do.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#replace-a-node-that-is-down
  - input_series:
      - {series: 'shearpin_bucket_vbuckets{bucket="orders",problem="not_durable"}', values: 0x29 8x60}
    alert_rule_test:
      - {alertname: ShearpinDurableWritesImpossible, eval_time: 29m}
      - alertname: ShearpinDurableWritesImpossible
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, bucket: orders, problem: not_durable}
            exp_annotations:
              summary: Vbuckets of orders take no durable writes
              description: Less than a majority of their copies is up. Start the nodes, or rebalance.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/operations.md#after-a-failover
  - input_series:
      - {series: 'shearpin_bucket_vbuckets{bucket="orders",problem="too_few_replicas"}', values: 0x29 8x60}
    alert_rule_test:
      - {alertname: ShearpinReplicasMissing, eval_time: 29m}
      - alertname: ShearpinReplicasMissing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders, problem: too_few_replicas}
            exp_annotations:
              summary: Vbuckets of orders have too few replicas
              description: A rebalance builds them.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/operations.md#after-a-failover
  - input_series:
      - {series: 'shearpin_bucket_vbuckets{bucket="orders",problem="out_of_sync"}', values: 0x29 8x60}
    alert_rule_test:
      - {alertname: ShearpinReplicasOutOfSync, eval_time: 29m}
      - alertname: ShearpinReplicasOutOfSync
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders, problem: out_of_sync}
            exp_annotations:
              summary: Replicas of orders are not in sync
              description: A failover may be refused. shearpin status says why.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/operations.md#which-copies-may-lack-changes
  - input_series:
      - {series: 'shearpin_bucket_vbuckets{bucket="orders",problem="possible_loss"}', values: 0x29 8x60}
    alert_rule_test:
      - {alertname: ShearpinPossibleLoss, eval_time: 29m}
      - alertname: ShearpinPossibleLoss
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders, problem: possible_loss}
            exp_annotations:
              summary: orders may have lost acknowledged writes
              description: shearpin status has the vbuckets and the time. shearpin buckets acknowledge-loss ends this alert.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/copies.md#copies-that-have-diverged
  - input_series:
      - {series: 'shearpin_node_problem{node="n1",problem="flapping"}', values: _x30 1x27 stale}
      - {series: 'shearpin_node_up{node="n1"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinNodeUnreliable, eval_time: 12m}
      - {alertname: ShearpinNodeUnreliable, eval_time: 29m}
      - alertname: ShearpinNodeUnreliable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, problem: flapping}
            exp_annotations:
              summary: 'Node n1 is unreliable: flapping'
              description: It keeps going down, or can't read its disk. The log of its engine says why.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#replace-a-node-that-works
  - input_series:
      - {series: 'shearpin_standbys_lost', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShearpinStandbyLost, eval_time: 29m}
      - alertname: ShearpinStandbyLost
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: A standby is missing or not fit to lead
              description: The leader may have no successor. shearpin status says more.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/managers.md#trouble
  - input_series:
      - {series: 'shearpin_etcd_members_failing', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShearpinEtcdFailing, eval_time: 29m}
      - alertname: ShearpinEtcdFailing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: A member of etcd cannot be used
              description: It is down, full, or belongs to another etcd cluster. shearpin status says which.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/managers.md#trouble
  - input_series:
      - {series: 'shearpin_stray_managers', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShearpinStrayManager, eval_time: 33m}
      - alertname: ShearpinStrayManager
        eval_time: 37m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: A retired or unlisted manager is running
              description: Stop and disable the services on its machine. shearpin status says which.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/managers.md#several-managers
  - input_series:
      - {series: 'shearpin_lost_machines_answering', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShearpinLostMachineAnswers, eval_time: 29m}
      - alertname: ShearpinLostMachineAnswers
        eval_time: 33m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: A machine that was declared lost answers again
              description: Clients that reach it read old data, and their writes are lost. Turn it off. shearpin status says which.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#two-machines-are-lost
  - input_series:
      - {series: 'shearpin_certificate_warning_timestamp_seconds', values: 9999999x30 60x60}
    alert_rule_test:
      - {alertname: ShearpinCertificateExpires, eval_time: 29m}
      - alertname: ShearpinCertificateExpires
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: A certificate expires soon, or has expired
              description: The label key names the chain, and shearpin status the certificate, which may be an issuer. Replace it.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/engines.md#certificates
  - input_series:
      - {series: 'shearpin_auto_failover_count', values: 0x30 1x10 0x49}
      - {series: 'shearpin_auto_failover_released{node="n1"}', values: _x42 1x48}
    alert_rule_test:
      - {alertname: ShearpinFailedOverAutomatically, eval_time: 12m}
      - {alertname: ShearpinFailedOverAutomatically, eval_time: 29m}
      - alertname: ShearpinFailedOverAutomatically
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: A node was failed over automatically
              description: shearpin status tells what happened, and what is left to do.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/auto-failover.md#the-morning-after
  - input_series:
      - {series: 'shearpin_auto_failover_refused{reason="maintenance"}', values: 1x90}
      - {series: 'shearpin_auto_failover_refused{reason="no_copy"}', values: _x30 1x60}
      - {series: 'shearpin_auto_failover_waiting{bucket="cache"}', values: _x30 1x60}
      - {series: 'shearpin_auto_failover_waiting{bucket="orders",instance="another cluster"}', values: _x30 1x60}
    alert_rule_test:
      - {alertname: ShearpinAutoFailoverRefused, eval_time: 12m}
      - {alertname: ShearpinAutoFailoverRefused, eval_time: 29m}
      - alertname: ShearpinAutoFailoverRefused
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, reason: no_copy}
            exp_annotations:
              summary: 'Automatic failover is refused: no_copy'
              description: Nodes are down, and a person has to decide. Bucket cache is waiting. shearpin status says why.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/auto-failover.md#refusals
  - input_series:
      - {series: 'shearpin_auto_failover_left', values: 1x30 0x60}
    alert_rule_test:
      - {alertname: ShearpinNoAutoFailoversLeft, eval_time: 12m}
      - {alertname: ShearpinNoAutoFailoversLeft, eval_time: 29m}
      - alertname: ShearpinNoAutoFailoversLeft
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: No automatic failovers are left
              description: The next node that fails stays down. A complete rebalance resets the count.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/auto-failover.md#the-morning-after
  - input_series:
      - {series: 'shearpin_bucket_vbuckets{bucket="a",problem="not_durable"}', values: 0x20 512x70}
      - {series: 'shearpin_rebuild_start_time_seconds', values: _x30 7200x60}
    alert_rule_test:
      - {alertname: ShearpinWaitingForRebuild, eval_time: 12m}
      - {alertname: ShearpinWaitingForRebuild, eval_time: 29m}
      - alertname: ShearpinWaitingForRebuild
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: 512 vbuckets take no durable writes until their replicas are rebuilt
              description: The rebuild is due at 1970-01-01 02:00:00 +0000 UTC.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/auto-failover.md#the-rebuild
  - input_series:
      - {series: 'shearpin_node_disk_free_bytes{node="n1"}', values: 11x30 10x60}
      - {series: 'shearpin_node_disk_size_bytes{node="n1"}', values: 100x90}
      - {series: 'shearpin_node_up{node="n1"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinNodeDiskNearlyFull, eval_time: 29m}
      - alertname: ShearpinNodeDiskNearlyFull
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: n1}
            exp_annotations:
              summary: The disk of node n1 is at least 90% full
              description: Compaction needs free space, and writes fail on a full disk. Make room, or add a node.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#a-full-disk
  - input_series:
      - {series: 'shearpin_node_machine_memory_available_bytes{node="n1"}', values: 16x30 15x60}
      - {series: 'shearpin_node_machine_memory_bytes{node="n1"}', values: 100x90}
      - {series: 'shearpin_node_up{node="n1"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinMachineMemoryLow, eval_time: 29m}
      - alertname: ShearpinMachineMemoryLow
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: n1}
            exp_annotations:
              summary: The machine of node n1 uses at least 85% of its memory
              description: Lower the quotas, or add memory.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#machines
  - input_series:
      - {series: 'shearpin_node_machine_memory_available_bytes{node="n1"}', values: 11x30 10x60}
      - {series: 'shearpin_node_machine_memory_bytes{node="n1"}', values: 100x90}
      - {series: 'shearpin_node_up{node="n1"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinMachineMemoryExhausted, eval_time: 29m}
      - alertname: ShearpinMachineMemoryExhausted
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, node: n1}
            exp_annotations:
              summary: The machine of node n1 uses at least 90% of its memory
              description: Its engine may be killed. Lower the quotas, or add memory.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#machines
  - input_series:
      - {series: 'shearpin_node_memory_quota_bytes{node="n1"}', values: 90e9x30 99e9x60}
      - {series: 'shearpin_node_machine_memory_bytes{node="n1"}', values: 100e9x90}
    alert_rule_test:
      - {alertname: ShearpinQuotasExceedMachine, eval_time: 29m}
      - alertname: ShearpinQuotasExceedMachine
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: n1}
            exp_annotations:
              summary: The quotas of node n1 do not fit its machine
              description: Its engine may be killed when the buckets fill up. Lower the quotas, or add memory.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#machines
  - input_series:
      - {series: 'shearpin_node_connections{node="n1",pool="user"}', values: 89x30 90x60}
      - {series: 'shearpin_node_connections_limit{node="n1",pool="user"}', values: 100x90}
      - {series: 'shearpin_node_up{node="n1"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinConnectionsRunningOut, eval_time: 29m}
      - alertname: ShearpinConnectionsRunningOut
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, pool: user}
            exp_annotations:
              summary: Node n1 will soon refuse user connections
              description: Find the application that opens them, or raise the limit in the settings of the engine.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#machines
  - input_series:
      - {series: 'shearpin_node_clock_offset_seconds{node="n1"}', values: 1x30 -2x60}
      - {series: 'shearpin_node_up{node="n1"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinClocksDiffer, eval_time: 29m}
      - alertname: ShearpinClocksDiffer
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: n1}
            exp_annotations:
              summary: The clock of node n1 differs from that of the manager
              description: Documents may expire too early or too late. Check the time service on both machines.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/monitoring.md#machines
  # A host dies. It is failed over after two minutes, and its replicas are rebuilt a minute later.
  - input_series:
      - {series: 'shearpin_node_up{node="n1"}', values: 1x9 0x10}
      - {series: 'shearpin_node_failed_over{node="n1"}', values: _x12 1x8}
      - {series: 'shearpin_rebuild_start_time_seconds', values: _x12 780 stale}
    alert_rule_test:
      - alertname: ShearpinNodeDown
        eval_time: 11m
        exp_alerts: &down
          - exp_labels: {severity: critical, node: n1}
            exp_annotations:
              summary: Node n1 is down
              description: shearpin status says why, and whether a failover would lose data.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#replace-a-node-that-is-down
      - {alertname: ShearpinNodeDown, eval_time: 12m, exp_alerts: *down}
      - {alertname: ShearpinNodeDown, eval_time: 13m}
  - interval: 5m
    input_series:
      - {series: 'shearpin_backup_completed_timestamp_seconds{bucket="orders"}', values: 0x500}
      - {series: 'shearpin_backup_completed_timestamp_seconds{bucket="stock"}', values: 0x288 86400x212}
      - {series: 'shearpin_backup_failed{bucket="orders"}', values: 0x6 1x12}
      - {series: 'shearpin_backup_failed{bucket="never"}', values: 0x500}
      - {series: 'shearpin_backup_missing{bucket="carts"}', values: 1x500}
      - {series: 'shearpin_backup_missing{bucket="stock"}', values: 1x288 0x212}
    alert_rule_test:
      - {alertname: ShearpinBackupMissing, eval_time: 25h}
      - alertname: ShearpinBackupMissing
        eval_time: 27h
        exp_alerts:
          - exp_labels: {severity: warning, bucket: carts}
            exp_annotations:
              summary: The cluster has had backups, but carts has none
              description: It was never backed up, or only on a machine that has left. shearpin backup create-cluster saves all buckets.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/backup.md#when-backups-stop
      - {alertname: ShearpinBackupTooOld, eval_time: 35h}
      - alertname: ShearpinBackupTooOld
        eval_time: 37h
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders}
            exp_annotations:
              summary: The last complete backup of orders is more than 36 hours old
              description: A night has been missed. Look at the timer, and at the machine that makes the backups.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/backup.md#when-backups-stop
      - {alertname: ShearpinBackupFailed, eval_time: 29m}
      - alertname: ShearpinBackupFailed
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders}
            exp_annotations:
              summary: The last backup of orders failed
              description: shearpin status says why. The next backup without an error ends this alert.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/backup.md#when-backups-stop
  - input_series:
      - {series: 'shearpin_compaction_failing_files{bucket="orders",node="n1"}', values: 0x5 1x5}
    alert_rule_test:
      - {alertname: ShearpinCompactionFailing, eval_time: 4m}
      - alertname: ShearpinCompactionFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders, node: n1}
            exp_annotations:
              summary: Files of orders on n1 cannot be compacted, and keep growing
              description: The disk lacks room, or the files are damaged. shearpin status names the vbuckets, and what to do.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#compactions-that-fail
  - input_series:
      - {series: 'shearpin_verify_differing_vbuckets{bucket="orders",node="n1"}', values: 0x5 2x5}
      - {series: 'shearpin_verify_unreadable_vbuckets{bucket="orders",node="n1"}', values: 0x5 1x5}
      - {series: 'shearpin_verify_overdue{bucket="orders"}', values: 0x5 1x5}
    alert_rule_test:
      - {alertname: ShearpinCopiesDiffer, eval_time: 4m}
      - {alertname: ShearpinComparisonOverdue, eval_time: 4m}
      - {alertname: ShearpinCopyUnreadable, eval_time: 4m}
      - alertname: ShearpinCopyUnreadable
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, bucket: orders, node: n1}
            exp_annotations:
              summary: Documents of orders on n1 cannot be read from disk
              description: shearpin status names the vbuckets, and the copies to keep. Check the disk too.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#copies-that-differ
      - alertname: ShearpinCopiesDiffer
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders, node: n1}
            exp_annotations:
              summary: Copies of orders on n1 differ from other copies
              description: Either side may be right. shearpin status names the vbuckets. Choose before the next rebalance.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#copies-that-differ
      - alertname: ShearpinComparisonOverdue
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders}
            exp_annotations:
              summary: The copies of orders have not all been compared for two intervals
              description: shearpin status says when the last pass ended, and what is in the way.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#copies-that-differ
  # Alerts that look at the past end with their series, for example when a node is retired.
  - input_series:
      - {series: 'shearpin_node_disk_free_bytes{node="n1"}', values: 10000-100x40 stale}
      - {series: 'shearpin_node_up{node="n1"}', values: 1x40 stale}
      - {series: 'shearpin_node_problem{node="n1",problem="disk"}', values: 1x40 stale}
      - {series: 'shearpin_replication_restarts_total{consumer="n1",reason="unexpected_stream_end"}', values: 0+1x40 stale}
      - {series: 'shearpin_rebalance_total{outcome="failed"}', values: 0+1x40 stale}
      - {series: 'shearpin_janitor_fixes_total{kind="state"}', values: 0+1x40 stale}
      - {series: shearpin_leader, values: 1x60}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 40m, exp_samples: [{value: 5}]}
      - {expr: ALERTS, eval_time: 42m}
  # A program that embeds the library has none of the command's metrics.
  - input_series:
      - {series: shearpin_rebalance_in_progress, values: 0x29 stale}
      - {series: 'shearpin_node_up{node="n1"}', values: 1x29 stale}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 29m}
      - {expr: 'count(ALERTS{alertname="ShearpinNoManager",alertstate="firing"})', eval_time: 40m, exp_samples: [{value: 1}]}
  # A node has handed over. Another is failed over from 10m to 19m, and the first is overdue from 30m.
  - input_series:
      - {series: 'shearpin_node_handed_over{job="j",node="n1"}', values: 1x29 stale}
      - {series: 'shearpin_node_up{job="j",node="n1"}', values: 0x40}
      - {series: 'shearpin_node_failed_over{job="j",node="n1"}', values: 1x40}
      - {series: 'shearpin_auto_failover_count{job="j"}', values: 1x9 2x9 1x20}
      - {series: 'shearpin_auto_failover_left{job="j"}', values: 0x40}
      - {series: 'shearpin_rebuild_start_time_seconds{job="j"}', values: 120x40}
      - {series: 'shearpin_bucket_vbuckets{job="j",problem="not_durable"}', values: 5x7 0x3 5x7 0x10 5x9}
      - {series: 'shearpin_leader{job="j"}', values: 1x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m}
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 15m, exp_samples: [{labels: '{}', value: 3}]}
      - {expr: 'count(ALERTS{alertstate="firing",alertname!="ShearpinNodeFailedOver"})', eval_time: 35m, exp_samples: [{labels: '{}', value: 4}]}
  - input_series:
      - {series: 'shearpin_client_problem{node="n1",kind="certificate"}', values: _x10 1 stale _x18 1x60}
      - {series: 'shearpin_client_problem{kind="management"}', values: _x30 1x60}
    alert_rule_test:
      - {alertname: ShearpinClientsCannotWork, eval_time: 10m}
      - {alertname: ShearpinClientsCannotWork, eval_time: 12m}
      - {alertname: ShearpinClientsCannotWork, eval_time: 29m}
      - alertname: ShearpinClientsCannotWork
        eval_time: 32m
        exp_alerts:
          - exp_labels: {severity: critical, node: n1, kind: certificate}
            exp_annotations:
              summary: 'New clients cannot work on node n1: certificate'
              description: Open connections may still work, but an application that starts now fails. shearpin status has the cause and the cure.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#clients-that-cant-connect
          - exp_labels: {severity: critical, kind: management}
            exp_annotations:
              summary: 'New clients cannot work: management'
              description: Open connections may still work, but an application that starts now fails. shearpin status has the cause and the cure.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#clients-that-cant-connect
  - input_series:
      - {series: 'shearpin_node_problem{node="n1",problem="not_persisting"}', values: _x10 1 stale _x18 1x60}
      - {series: 'shearpin_node_problem{node="n2",problem="not_persisting"}', values: 1x90}
      - {series: 'shearpin_node_failed_over{node="n2"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinNodeNotPersisting, eval_time: 10m}
      - {alertname: ShearpinNodeNotPersisting, eval_time: 12m}
      - {alertname: ShearpinNodeNotPersisting, eval_time: 29m}
      - alertname: ShearpinNodeNotPersisting
        eval_time: 32m
        exp_alerts:
          - exp_labels: {severity: critical, node: n1, problem: not_persisting}
            exp_annotations:
              summary: Node n1 has stopped writing to disk
              description: Its latest changes are only in memory, so don't restart its engine yet. shearpin status says how to save them.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#an-engine-that-doesnt-write-to-disk
  - input_series:
      - {series: 'shearpin_bucket_unpersisted_age_seconds{bucket="orders",node="n1"}', values: 0x10 299x18 300x60}
      - {series: 'shearpin_bucket_unpersisted_age_seconds{bucket="orders",node="n2"}', values: 900x90}
      - {series: 'shearpin_node_problem{node="n2",problem="not_persisting"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShearpinChangesNotPersisted, eval_time: 12m}
      - {alertname: ShearpinChangesNotPersisted, eval_time: 29m}
      - alertname: ShearpinChangesNotPersisted
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, bucket: orders, node: n1}
            exp_annotations:
              summary: Changes to orders have waited for the disk of node n1 for five minutes
              description: A crash would lose them on that node. Its disk is too slow or full, or its engine has stopped writing this bucket.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/runbooks.md#an-engine-that-doesnt-write-to-disk
  - input_series:
      - {series: 'shearpin_port_certificate_warning_timestamp_seconds{node="n1",addr="db1:11207"}', values: 9999999x30 60x60}
      - {series: 'shearpin_certificate_warning_timestamp_seconds', values: 9999999x60 60x30}
    alert_rule_test:
      - {alertname: ShearpinPortCertificateExpires, eval_time: 29m}
      - {alertname: ShearpinPortCertificateExpires, eval_time: 70m}
      - alertname: ShearpinPortCertificateExpires
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, addr: 'db1:11207'}
            exp_annotations:
              summary: A certificate at db1:11207 expires soon, or has expired
              description: No new client can connect after that. shearpin status says which certificate of the chain it is.
              runbook_url: https://github.com/shearpin/shearpin/blob/main/docs/engines.md#certificates
