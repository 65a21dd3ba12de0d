// Package cluster defines the types of a manager's API: members, settings, plans, progress,
// reports, events and errors. It has no behaviour of its own: package rebalance has the manager,
// and its documentation explains the basic terms.
//
// Package rebalance also has aliases for most of these types, so many programs don't need to import
// this package. Import it for the types without an alias: those for users and backups, and some
// details of a status, such as [Incident] and [NodeWarning].
package cluster
