// Package cluster defines the types of a manager's API: members, settings, plans, progress,
// reports, events and errors. It has no behaviour of its own. Package rebalance has aliases for
// most of them. Import this package for the others: those for users and backups, and some details
// of a status, such as [Incident] and [NodeWarning].
package cluster
