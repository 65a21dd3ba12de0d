// Package sim runs whole clusters on production code, in virtual time: embedded nodes, a manager
// with all its processes, clients that write, touch and delete, and between them an in-memory
// network that is slow, stalls and breaks. A seed determines the faults and their times; hours of
// simulated time take a second. It has only tests.
//
//	go test ./test/sim -sims 1000 -v
//
// runs a thousand simulations; -seed 17 runs only that one. A seed determines the faults, but not
// the order in which goroutines run in between, so a failure may need a few runs of its seed to
// show again.
//
// These must hold at all times, and are checked whenever nothing is moving:
//
//   - no vbucket has two actives, whether or not the nodes are reachable, except on nodes that were
//     failed over;
//   - every rebalance, stop and failover ends within a limit, with an outcome, and with a cause if
//     it failed.
//
// After the faults are over, failed-over nodes are members again, and the janitor has had time to
// make its repairs:
//
//   - a rebalance over all nodes completes;
//   - every document has the value acknowledged last, or one that was tried later; if nodes are
//     failed over, a write only counts as acknowledged once all replicas have it;
//   - every replica is where the map says, and equals its active;
//   - everything can be closed, and nothing is left running.
package sim
