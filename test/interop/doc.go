// Package interop tests our code against third-party clients and their codecs. It is its own
// module, which keeps them out of the core's dependencies, and exports nothing.
//
// Our codec is compared with gocbcore's. Unmodified clients run against embedded nodes during a
// rebalance: gocbcore's KV and DCP agents, gomemcached with its UprFeed, and the gocb SDK. They
// keep working while vbuckets move.
//
// An application on gocb also runs through crashes, failovers and rebalances, and Porcupine judges
// the history of its durable changes. Applications on the Node.js SDK, which npm installs, start
// while nodes restart.
//
// TestTheSDKWorksThroughOrdinaryLife runs a cluster as users do. A shop keeps sessions, a queue and
// orders in three buckets, and checks every read against a ledger. Meanwhile the cluster is backed up,
// compared and compacted, its machines reboot in turn, an engine crashes, and a machine is replaced.
// Only this is allowed:
//
//   - While the cluster changes, a durable write may be ambiguous.
//   - A crash may fail requests to the engine's actives, and lose their plain writes of the last 5 s.
//   - Status and logs may warn of the node that is away, until the cluster has settled.
//
// The manager and one agent run throughout, so that their leaks show. The cluster has the files of
// init, with a shorter add_back_after and verify_interval. Under the same shop, comparisons must find
// nothing in equal copies, and every difference that is planted.
//
// Longer runs, with real engines:
//
//	go test -v -run OrdinaryLife -life.for 1h -life.orders 10000000 -life.vbuckets 1024 -shop.rate 333 -disk.sync 5ms -timeout 0 -engine PATH
//	go test -v -run ComparisonsUnderLoad -compare.documents 30000 -compare.times 100 -compare.planted 20 -shop.rate 1000 -timeout 0 -engine PATH
//	go test -v -run AFrozenProcess -frozen.for 45s -parallel 2 -timeout 0 -engine PATH
//	go test -run SingleCrashes -kills 50 -app.vbuckets 1024 -timeout 0 -engine PATH
//	go test -run NodeJS -nodejs.starts 10 -engine PATH
//	go test -run LevelOff -endure 1h -app.rate 100 -timeout 0 -engine PATH
//	go test -run Application -disk.rate 4000000 -link.delay 20ms -engine PATH
//	go test -run TwoVersions -engine PATH -engine.older PATH
package interop
