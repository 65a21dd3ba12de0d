// Package workload simulates the applications that use a cluster during a rebalance, and can tell
// afterwards whether the cluster kept every write that it acknowledged.
//
// Documents are numbered. [Content] derives the key and value of every version of every document
// from a seed, so that the [Ledger] needs a few bytes per document, not the values. [Load] writes
// the first version of all documents, [Writers] keep updating them, and [VerifyDocuments] and
// [VerifyReplicas] read everything back.
//
// Every write is conditional on the last acknowledged one (ADD for the first version, SET with CAS
// for the others). So each write checks that its predecessor is still there, a write whose answer
// was lost cannot take effect after a later one, and retrying is safe.
package workload
