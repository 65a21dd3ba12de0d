// Package store keeps a cluster manager's persistent state: the buckets with their
// maps, and the epochs.
//
// [Store] is a small interface for storage: values under keys, with compare-and-set and watch.
// [OpenFile] survives a restart of the manager, and so does [New] on any other [Disk], such as
// package etcd's; [NewMemory] is for tests, and for managers whose cluster does not outlive them.
// The interface documents what an implementation must guarantee, and package storetest checks it.
//
// [Buckets] is the typed layer on top of a Store: bucket documents, whose chains change one by one
// with compare-and-set, and the counter for epochs.
//
// A store may be replaced with an older copy while its cluster carries on: see [Restore]. So the
// definition of each kind of record says what an older copy of it means, and a new kind must say so
// too.
package store
