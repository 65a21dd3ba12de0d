// Package explore runs the machines of a replication through every order of events that two KV
// engines, their sockets and the callers can cause, and reports each state that violates an
// invariant. It has only tests.
//
// It explores the production state machines, [dcp.RawConsumer] and [dcp.RawReplicator]; the
// producer's connection makes no decisions. Around them is a model of everything else: two engines
// that may do anything that real engines were seen to do, four queues of frames between them and
// the relay, the two connection processes with their supervisor, and callers. A referee sees the
// same frames, knows the rules, and says what the result must be.
//
// The search is breadth-first. States are identified by a fingerprint of everything that can
// influence the future, so when the search ends, everything possible has been seen, and the trace
// that leads to a violation is as short as possible. The search is bounded: a closed stream has at
// most one end in transit, a STREAM_REQ gets a given number of rollbacks, each caller makes one
// call at a time, and time passes in steps of half a deadline. Some searches also limit the number
// of faults: refusing, ending a stream, staying silent, closing a socket. The number of calls is
// never limited.
//
// Not explored: a connection that has used up its opaques, and more than 25 rollbacks of one add;
// package dcp has tests for both. Also not explored is the error that callers get after the
// supervisor has given up: the replicator is dead then, and actors.Call answers them. Engines that
// stop reading are handled by the relay.
//
// go test runs the small searches and some random walks, and checks that the most important
// mistakes about stream ends are found (misread_test.go). Flags run more:
//
//	go test ./test/explore -run TestExploration -v -explore.config=two-faults
//	go test ./test/explore -run TestExploration -v -explore.config=large -timeout 0
//	go test ./test/explore -run TestRandomWalks -v -explore.walks=100000
//	go test ./test/explore -run TestMistakes -v -mistakes 99
//
// The searches visit from 160,000 to 3.7 million states, and take from seconds to a quarter of an
// hour on two cores. All are exhaustive except "three", which stops at 25 events.
package explore
