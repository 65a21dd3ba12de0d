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
// Longer runs, with real engines:
//
//	go test -run SingleCrashes -kills 50 -app.vbuckets 1024 -timeout 0 -engine PATH
//	go test -run NodeJS -nodejs.starts 10 -engine PATH
//	go test -run LevelOff -endure 1h -app.rate 100 -timeout 0 -engine PATH
//	go test -run Application -disk.rate 4000000 -link.delay 20ms -engine PATH
//	go test -run TwoVersions -engine PATH -engine.older PATH
package interop
