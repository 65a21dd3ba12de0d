package cluster

import "errors"

// Scope is a group of collections in a bucket. Since 1.1.
type Scope struct {
	Name        string       `json:"name"`
	Collections []Collection `json:"collections"`
}

// Collection is a set of documents in a scope. Since 1.1.
type Collection struct {
	// Name includes the scope, as in shop.carts.
	Name string `json:"name"`
	// MaxTTL is the maximum lifetime of a document in seconds. 0 means the bucket's limit, and -1
	// means none at all.
	MaxTTL int64 `json:"max_ttl_seconds"`
}

// CollectionChange is the result of changing a scope or a collection. Since 1.1.
type CollectionChange struct {
	// Pending means that the change is stored, but some nodes are down, or refuse it for now.
	Pending bool `json:"pending"`
}

// ErrDeletionNotConfirmed means that deleting a scope or a collection needs confirmation. Since
// 1.1.
var ErrDeletionNotConfirmed = errors.New("this needs confirmation")
