// Package faults simulates clusters that suffer several faults in a row, and checks that no
// acknowledged write is lost silently. It has only tests.
//
// Engines are killed, stopped and frozen, and come back with their own files, older ones or none.
// Agents and managers stop, links hang or are slow, and the network splits. Meanwhile clients
// write, touch and delete, documents expire, and an operator follows the advice of the status. A
// ledger records every acknowledged write, and checks these rules:
//
//   - If a durable write is missing, there must have been a warning that named its vbucket and a
//     time no later than the write. The warning must have come before the command that discarded
//     the write.
//   - The same holds for a plain write, unless its node failed within 5 s.
//   - After a single fault, with all replicas in sync, no failover is refused.
//   - After a single crash, every vbucket serves again without a command.
//
// At the end of a story, every copy in the map must have the ledger's documents, with their values,
// flags, attributes, expiries and deletions. The exceptions are those losses, ambiguous writes,
// evictions, purged tombstones, and expiries from a maximum TTL that was in force at the time. The
// store and every server must have each collection whose creation was acknowledged. A collection
// whose drop was acknowledged must never come back.
//
// What the manager says is checked too:
//
//   - If the status has shown no problem for 5 s, every vbucket takes a durable write.
//   - The status and the metrics have the true number of unusable vbuckets.
//   - The report of a failover matches the maps, and the old actives acknowledge no durable write.
//   - Following advice makes no vbucket unusable, and a cluster that isn't whole either heals or
//     has advice.
//   - No advice cancels the automatic return of a node.
//   - The background comparison of copies raises no false alarm.
//   - No problem for clients, crash loop or disk that persists nothing is reported falsely.
//
// Outages are judged by the steps "settle" and "obey". Three minutes after the last fault:
//
//   - A bucket serves, and takes durable writes, if its own copies allow that. The exceptions are
//     cluster-wide refusals, impaired disks and links, and work that is left to the operator.
//   - Any other outage has a true reason in the status, and advice that ends it, even if a machine
//     is permanently lost.
//   - No loss is reported after only clean stops of persistent buckets. This is checked
//     at all times.
//
// The steps "wait" and "settle" also judge how long outages last. A vbucket could serve if its
// active is intact after clean stops, or if its bucket's outage has none of the causes above. It
// must then serve within the setting "after" plus 10 s. Two rules allow 2 min instead: for an
// engine that was stopped cleanly, and for engines that load together. With -v, the random stories
// print the seconds that vbuckets have waited.
//
// The step "endure" judges crash loops and stopped flushers:
//
//   - A node in a crash loop is failed over at the first crash after its time has run out, if that
//     is safe and within the cluster's limits.
//   - The status doesn't keep advising to wait for a failover that doesn't come.
//   - A stopped flusher is reported, and only leads to a failover under disk_period.
//
// The step "guard" judges full, stalled and slow disks, as in TestRandomDisks:
//
//   - From 20 s after it can be known that no copy of a vbucket can store a write, none is
//     acknowledged.
//   - A node only refuses writes if it has such a vbucket, or had one a moment ago.
//
// TestCuts judges each kind and direction of a cut, with or without a leader, a maintenance window
// and a lagging disk:
//
//   - From 10 s after a failover, the node acknowledges no write.
//   - A node isn't fenced while other nodes reach it, or during a window.
//   - Without a failover, no replica rolls back and no write is lost.
//   - A healed cut needs no operator.
//
// TestRandomWrongCopies and TestRandomWrongClocks judge that what is known to be wrong gets no
// actives:
//
//   - No failover promotes an unreadable copy without consent.
//   - A node whose engine starts with a wrong clock serves no active. If the clock jumps later, the
//     node hands its actives over.
//   - The other vbuckets serve meanwhile, and the cluster becomes whole without an operator.
//
// The checks allow for two limits that the manual states. A failover may be refused if the node was
// lost together with the manager, during a move or in a bucket's first 2 s. After a crash without a
// failover, the load may stay uneven.
//
// testdata/stories has sequences that once lost writes. To try random ones:
//
//	go test -tags long ./test/sim/faults -sims 1000 -v [-partitions | -aims | -surroundings | -meddles | -outages] [-failing-reads] [-slowness]
//
// The flags choose the faults of TestRandomFaults. TestRandomFeatures draws the buckets' settings,
// and mixes faults with edits, collections, purges, full caches and backups. TestRandomDrivers lets
// the manager, Reconcile or an operator replace a node, with one that may come late or never.
// TestRandomStops reboots machines with handovers, and puts a fault between two of their steps.
// Some of its calls ask for permission. TestRandomPairs requires that such a story ends no worse
// than it would without handovers. TestRandomDamage gives one copy a lost change or an unreadable
// value before its other steps. TestRandomOlderStores replaces the manager's store with an earlier
// backup or a plain copy, amid changes of collections, findings and clean stops. Unless such a
// story kills an engine, no warning excuses a lost write. TestRandomLoops combines a crash loop or
// a stopped flusher with another fault or an operation. Some of its stories have outages that must
// not count as a crash loop. TestRandomRestarts has an engine that loads slowly, or a machine that
// stays off after a clean shutdown of all, and then a second fault.
//
// To compare two versions of the manager, run the same seeds on both with "-v -measure 3m". Each
// story then prints how many durable writes failed, how long vbuckets were offline, and what was
// lost.
//
// "-args -h" explains these flags. With -lulls, clients pause half of the time, so that buckets
// become idle. A failure prints its steps, which can be pasted into testdata.
package faults
