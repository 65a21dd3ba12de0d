// Package interop tests our code against third-party clients and their codecs. It is its own module, which keeps them
// out of the core's dependencies, and exports nothing.
//
// Our codec is compared with gocbcore's. Unmodified clients run against embedded nodes during a rebalance: gocbcore's
// KV and DCP agents, gomemcached with its UprFeed, and the gocb SDK. They keep working while vbuckets move.
//
// An application on gocb also runs through crashes, failovers and rebalances, and Porcupine judges the history of its durable changes.
// Applications on the Node.js SDK, which npm installs, start while nodes restart.
package interop
