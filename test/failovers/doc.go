// Package failovers checks hard and graceful failovers of whole clusters, with and without agents,
// and how nodes are added back. It runs embedded nodes through the public API, and has only tests.
package failovers
