// Package mirror keeps copies of the store's most important records on the nodes' agents, so that
// those records don't go back in time when the store does. To this package, a restored backup, a
// plain copy of the store's file and a snapshot of etcd are the same case.
//
// The mirrored records are those that change rarely, and that the engines forget when they restart:
// the users, the pending flushes and deletions, and each bucket's identity and settings, findings
// and unfinished saves. The table in package record marks them. Maps aren't mirrored: see
// nodes.Staleness.
//
// # Versions
//
// The code that writes these records knows nothing of versions. A [Service] notices that a record's
// value no longer has the digest of its last [Version], and gives it a new one, which descends from
// the last. So a change just before a crash gets its version later, and counts like any other.
//
// A version lists its ancestors. If one version of a record descends from the other, it is the
// newer one. Otherwise a manager has changed an outdated record while the agents with the newer one
// were out of reach. Neither version then replaces the other until an operator decides: see
// [DisputeError].
//
// # What the manager may rely on
//
// The manager calls [Service.Recall] before it loads a bucket on a node, erases copies there or
// sends it users. So it never gives a node anything older than what that node has had. It needn't
// wait for the other agents, and takes their records whenever they answer.
//
// An agent's copy is void once the agent has left the cluster. It is ignored if it has another
// [Copy].Origin than the store, because it is then another cluster's.
package mirror
