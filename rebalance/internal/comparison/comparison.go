// Package comparison runs comparisons of a vbucket's copies, stores what they find, and describes
// it in a report. Package verify explains why the copies must be read several times to prove a
// difference, and judges the results. This package does the reading on the nodes. Package findings
// decides what may happen to the copies afterwards.
package comparison

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// queryTimeout bounds a query to an engine.
const queryTimeout = 3 * time.Second

// Comparer compares copies. It is safe for concurrent use.
type Comparer struct {
	Buckets interface {
		Get(ctx context.Context, bucket string) (store.BucketDoc, error)
		List(ctx context.Context) ([]store.BucketDoc, error)
	}
	// BucketConfig returns the stored settings of a bucket.
	BucketConfig func(ctx context.Context, bucket string) (nodes.StoredConfig, error)
	Workers      interface {
		Query(ctx context.Context, bucket string, nodes []string) (map[string]workercmd.Copies, error)
	}
	Health interface {
		IsPersisting(node string) bool
		Node(name string) health.Node
	}
	// Engines sends commands to the engines. The Comparer only sends commands that change nothing.
	Engines enginecmd.Send
	Access  func(node string, certificate bool) (engine.Access, bool)
	// Findings gets the results of all comparisons of documents.
	Findings *findings.Records
}
