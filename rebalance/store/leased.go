package store

import "time"

// Leased is a store that a manager uses under a lease, and can lose to another manager.
type Leased interface {
	Store
	// Until returns the time at which the lease will expire unless it is renewed.
	Until() time.Time
	// Lost returns a channel that is closed when the lease is lost. Err then says why.
	Lost() <-chan struct{}
	Err() error
}
