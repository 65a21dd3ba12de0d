package mgmt

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Source provides the data that the server sends to clients. Its methods must be safe for
// concurrent use.
type Source interface {
	// ClientMap returns the configuration for clients of a bucket or, for an empty name, the list
	// of nodes. If there is none, the error wraps store.ErrNotFound.
	ClientMap(ctx context.Context, bucket string) ([]byte, error)
	// Watch delivers a change whenever the bucket may have changed, until ctx ends.
	Watch(ctx context.Context, bucket string) (<-chan store.Change, error)
	// Buckets returns the names of all buckets.
	Buckets(ctx context.Context) ([]string, error)
	// Engines returns the nodes of a bucket or, for an empty name, all nodes.
	Engines(ctx context.Context, bucket string) ([]Engine, error)
	// Login checks that the user may read the bucket or, for an empty name, that the user exists.
	// It fails with [ErrUnknownUser], [ErrNoAccess], or another error if no node could check.
	Login(ctx context.Context, user, password, bucket string) error
}

// Engine is a node and the statistics that it reports.
type Engine struct {
	Addr string
	// Name, IsDown and IsFailedOver need only be set if [Source.Engines] was asked for all nodes,
	// rather than for the nodes of one bucket.
	Name                 string
	IsDown, IsFailedOver bool
	// Stats are the statistics of the engine and the bucket, or nil if the node doesn't answer. If
	// no bucket was named, they include at least the version.
	Stats stat.Set
}

var (
	// ErrUnknownUser means that there is no such user or that the password is wrong.
	ErrUnknownUser = errors.New("unknown user or wrong password")
	// ErrNoAccess means that the bucket does not exist, or the user may not read it.
	ErrNoAccess = errors.New("no such bucket")
)

// noBucket is the response text for a bucket that doesn't exist, or that the user may not read. The
// Go SDK recognises a missing bucket by the first words.
const noBucket = "resource not found: no such bucket"
