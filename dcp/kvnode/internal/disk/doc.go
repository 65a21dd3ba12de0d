// Package disk keeps the buckets of a node in files. It knows their format, notices damage, and
// survives an interruption at any moment. Headers and items are opaque to this package.
package disk
