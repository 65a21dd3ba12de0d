package cluster

import "errors"

// Scope is a group of collections in a bucket.
type Scope struct {
	Name        string       `json:"name"`
	Collections []Collection `json:"collections"`
}

// Collection is a set of documents in a scope.
type Collection struct {
	// Name includes the scope, as in shop.carts.
	Name string `json:"name"`
	// MaxTTL is the longest time that a document in the collection may live, in seconds. 0 means
	// that the bucket's limit applies. -1 means that there is no limit, even if the bucket has one.
	MaxTTL int64 `json:"max_ttl_seconds"`
}

// CollectionChange is the result of changing a scope or a collection.
type CollectionChange struct {
	// Pending means that the change is stored, but has not reached all nodes yet, because some are
	// down or refuse it for now.
	Pending bool `json:"pending"`
}

// ErrDeletionNotConfirmed means that a scope or a collection was not deleted, because the caller
// did not confirm the loss of its documents with rebalance.DiscardDocuments.
var ErrDeletionNotConfirmed = errors.New("this needs confirmation")
