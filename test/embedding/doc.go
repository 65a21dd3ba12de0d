// Package embedding uses the library as a cluster manager does. It has an example of such a
// manager, [Reconciler], and tests of the public API on whole clusters: closing, ownership of
// slices and maps, waiting, and nodes that change their addresses.
package embedding
