// Package buckets checks the buckets of whole clusters: creation, flush and deletion, collections,
// replicas, quotas and the records of backups. It runs embedded nodes through the public API, and
// has only tests.
package buckets
