// Package bench compares actors, supervisor and dcp/relay with the libraries they are built on, and
// with the code one would write without them. It exports nothing.
//
// Three implementations, called worlds, do the same work: ours (actors and supervisor, with their
// defaults), raw Proto.Actor (default props, its own futures and one_for_one supervision, a silent
// logger), and plain goroutines with channels. The last is the baseline: it has no exit reasons,
// names, links or real supervision, and shows what those cost at most.
//
// # How to run
//
//	go test ./test/bench -run '^$' -bench Side -benchtime 9x
//
// One iteration is one round (several for quick work): each world once, in an order that changes
// from round to round, each in a fresh system and after a garbage collection. -benchtime sets the
// number of iterations; results from fewer than nine are unreliable. A full run takes two or three
// minutes; -bench Side/call$ runs the rows of one workload. The table comes at the end.
//
// Without -bench, go test runs every workload once at a small size, and checks that each world
// really did the work: that it counted, answered, restarted and stopped as often as the others.
//
// For a profile, run one world by itself:
//
//	go test ./test/bench -run '^$' -bench Alone/ours/crash -benchtime 100x -cpuprofile cpu.prof
//
// # How to read
//
// The columns ours, raw and plain are medians over the rounds; ours/raw and ours/plain are ratios
// of these medians. "By rounds" is the median of the ratios within single rounds, with the lowest
// and the highest in brackets: if it is far from ours/raw, or the brackets are wide, something else
// used the machine. Rates should be high, durations and sizes low; the target column says so too.
//
// Look at the ratios. A figure in nanoseconds holds for one machine at one time, but two worlds
// measured alternately on the same machine in the same minute see the same noise.
//
// # What is measured
//
//   - cast: messages to one process that counts them, until it has counted all: from one goroutine,
//     from four, and from another process. The channel of the plain world holds 1024; the mailboxes
//     are unbounded.
//   - call: calls one after the other, from a goroutine without a timeout and with a timeout of 5 s
//     for each call (a context with timeout; Proto.Actor's timeout of the future), and from another
//     process.
//   - spawn: a process is started and stopped, and is known to be dead before the next is started.
//     The p50 suffers less from a busy machine than the rate. "unseen" is the same without waiting:
//     each process is started and told to stop, and the benchmark waits for all the exits
//     afterwards.
//   - crash: a child under one_for_one panics; the operation ends when the next incarnation runs
//     its first callback. No round comes near the restart intensity. Ours counts the restarts of
//     the last 5 s. Proto.Actor is measured twice: counting all restarts, its fastest mode, and
//     counting those of the last 5 s, for which it scans all of them each time.
//   - idle: the memory of processes that have handled their first message and are idle: the growth
//     of heap and stacks, after garbage collections, divided by the number of processes.
//   - children: a one_for_one supervisor with 1 000 and with 100 000 children, per child: from
//     scratch until all have finished their first callback, and from the stop request until all are
//     dead. "growth" is the figure for 100 000 children divided by the figure for 1 000: 1 means
//     linear.
//
// A rate is the work divided by the total time. A p50 is the median of single operations, with one
// clock reading per operation: an operation lasts from one reading to the next (crash: from the
// reading before the crash is sent to the one in the first callback). So each sample includes one
// reading, which is a large part of a fast operation and would pull all ratios towards 1. The cost
// of a reading is measured before each round, by reading the clock in a loop, and subtracted.
//
// # The relay
//
//	go test ./test/bench -run '^$' -bench 'Relay$' -benchtime 9x -timeout 0
//
// Documents go from a producer to a consumer, through a mover: our relay; io.Copy, which uses
// splice between two TCP sockets on Linux; io.Copy without splice, a plain loop with a buffer as
// large as the relay's, which shows the minimum cost of reading the bytes; a loop with 64 KiB that
// looks at every header; and, if it is installed, haproxy with one thread and splicing allowed.
// Producer, mover and consumer are separate processes of the test binary, connected over loopback.
// The CPU time is the mover's, from getrusage (for haproxy from the scheduler), per byte moved.
// Allocations are those of the whole run, including start and end, per frame. An iteration is one
// round, each mover once. Six sizes take five to ten minutes. Copying suffers more than splicing
// when other programs compete for the CPU caches: on a busy machine the ratios of small documents
// are higher.
//
// -bench RelayTLS compares the relay, io.Copy and haproxy with TLS 1.3 and AES-128-GCM: from the
// producer only, as in an agent that reaches its own engine unencrypted, and on both sides.
//
// With SHEARPIN_BENCH_PROFILE=cpu.prof a mover in the test binary writes its CPU profile there;
// -bench 'Relay/^64$' selects a size.
//
// # Links
//
//	go test ./test/bench -run '^$' -bench Links -benchtime 1x -timeout 0
//
// These benchmarks run whole replications (links) of package dcp between scripted nodes. The nodes
// share one separate process, with low priority (nice), because they stand for other machines.
//
//   - early end: a set-up of 16 streams, of which the producer ends one before its ADD_STREAM is
//     answered. The time runs from the relay's read that returned the STREAM_END to the return of
//     the caller's Apply with the error. It is measured a thousand times per condition, each with a
//     fresh manager: with no other load; while two other relays in the same process move documents;
//     while the link's other direction does; and with both. The conditions with load run twice: at
//     a few hundred MiB per second, which leaves some idle time on two processors, and at full
//     rate, where everybody writes whenever possible and the processors are never idle. The table
//     shows the rates reached; that of the opposite direction includes the time between two links.
//     All seven conditions take two to three minutes.
//   - set-up: 1024 streams, set up by one call and closed by another, twenty times, with all
//     messages of real nodes.
//   - idle: the growth of heap and stacks from links with one stream each, divided by their number.
//
// # Moves
//
//	go test ./test/bench -run '^$' -bench Moves -benchtime 5x
//
// A rebalance of empty vbuckets to a new node, without agents and with them. Everything runs in
// this process and shares its processors.
package bench
