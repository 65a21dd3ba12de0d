// Package managers checks managers with their agents, rivals and outdated stores, and their
// configuration, users and management port. It runs embedded nodes through the public API, and has
// only tests.
package managers
