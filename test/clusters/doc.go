// Package clusters checks whole clusters of embedded nodes through the public API. It has only
// tests, which share one program because linking the manager takes longer than most of them. A
// file's name begins with its subject:
//
//   - bucket: creation, flush and deletion, collections, replicas, quotas and records of backups.
//   - failover: hard and graceful failovers, with and without agents, and adding nodes back.
//   - manager: agents, rivals, outdated stores, the configuration, users and the management port.
//   - node: how a manager identifies and reaches its nodes, and what the status says about them.
//   - rebalance: writing clients, broken streams, failing or full nodes, pauses and plans.
package clusters
