// Package clustertest starts whole clusters for tests: embedded nodes, optionally with agents, and a manager that is used through the
// public API. A [World] is on real sockets, unless its test runs [InVirtualTime].
//
// Set SHEARPIN_TEST_LOG=1 to see the logs of nodes, agents and the manager.
package clustertest
