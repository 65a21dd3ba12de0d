// Package store keeps a cluster manager's persistent state, such as the buckets and their maps.
//
// [Store] is a small interface for storage: values under keys, with compare-and-set and watch. The
// interface documents what an implementation must guarantee, and package storetest checks that.
// There are three ways to get a Store:
//
//   - [OpenFile] keeps the state in a file, so that it survives a restart of the manager.
//   - [New] keeps the state on any other [Disk], such as that of package etcd.
//   - [NewMemory] keeps the state in memory. It is for tests, and for clusters that don't outlive
//     their manager.
//
// [Buckets] is the typed layer on top of a Store. It keeps a document for each bucket, in which the
// chains of the map can be changed one by one, with compare-and-set. It also allocates epochs. An
// epoch is a number that each rebalance, failover or repair takes before it changes a bucket. Once
// an epoch has claimed a bucket, writes with a lower epoch are refused, so that an abandoned
// operation can't undo the work of a later one.
//
// [NewBuckets] first migrates the records of earlier releases. The history of the store's format
// is in migrations.go.
//
// # Older copies of a store
//
// A store may be replaced with an older copy of itself while its cluster carries on. That copy is
// either restored from a backup with [Restore], which marks it as possibly outdated, or it is a
// plain copy, such as a copied file, which has no such mark. The table in
// rebalance/internal/record/table.go lists all records, and says what happens to each if it comes
// from an older copy.
package store
