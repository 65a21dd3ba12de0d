// Package rebalancetest runs whole clusters in a test's process: embedded nodes, optionally with
// agents, on a network that can be partitioned. Everything is closed when the test ends.
//
//	kit, manager := rebalancetest.Open(t, rebalancetest.Options{Agents: true}, orders)
//	err := kit.Write(ctx, "orders", 100)
//	kit.Kill("n1")
//	// Let the code under test react.
//	err = kit.CheckWrites(ctx)
//
// If the code under test opens the manager itself, call [Start] instead, and give it [Kit.Config].
//
// # Real and virtual time
//
// The same test works in both real and virtual time. Inside [testing/synctest.Test], the kit opens
// no sockets, because virtual time stands still while a goroutine waits on a socket. Timeouts then
// take no real time. But the management port is off, and the nodes can only be reached through
// [Kit.Client], or through the field Dial of the configuration that [Kit.Config] returns.
//
// In real time, the nodes also accept TCP connections at their loopback addresses, so that SDKs
// work. Partitions don't affect those connections.
package rebalancetest
