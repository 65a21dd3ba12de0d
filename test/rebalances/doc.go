// Package rebalances checks rebalances of whole clusters: with writing clients, broken streams,
// failing or full nodes, pauses and plans. It runs embedded nodes through the public API, and has
// only tests.
package rebalances
