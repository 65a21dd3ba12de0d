// Package engine tests the KV engine behavior that Shearpin relies on, one test per rule. The tests
// use only the sockets of a node, so the same tests check the embedded node and a real engine:
//
//	go test ./test/engine                                             # the embedded node
//	go test ./test/engine -v -engine /opt/couchbase/bin/memcached     # that daemon: a node is started on loopback
//	SHEARPIN_PASSWORD=… go test ./test/engine -endpoints HOST:PORT -user NAME
//
// With -endpoints, use a node that serves nothing but these tests, which create and delete buckets
// named rule-… there. Rules that need to kill a node, or an account with fewer privileges, are
// tested only on nodes that the tests start themselves; with -v the log lists what was skipped.
package engine
