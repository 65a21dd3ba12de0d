// Package clustertest adds to the public kit, rebalance/rebalancetest, what only our own tests
// need: clients for single nodes, checks of their copies, and checks for leaks. A [World] is on
// real sockets, so that relays can splice, unless its test runs [InVirtualTime].
//
// Set SHEARPIN_TEST_LOG=1 to see the logs of nodes, agents and the manager.
package clustertest
