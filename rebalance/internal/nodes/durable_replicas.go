package nodes

import (
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// DurableReplicas tracks the maximum number of replicas with which KV engines accept durable writes. It is fixed when the bucket is created
// on the engine: we set it to three, but older managers left it at two.
type DurableReplicas struct {
	// limits has the maximum for each bucketOn, if it is below the number of replicas that a bucket can have.
	limits sync.Map
}

// note records the maximum of a KV engine, which may have changed in a restart. 0 means that the engine doesn't say, and counts as no limit.
func (d *DurableReplicas) note(at bucketOn, most int) {
	if most > 0 && most < settings.MaxReplicas {
		d.limits.Store(at, most)
	} else {
		d.forget(at)
	}
}

func (d *DurableReplicas) forget(at bucketOn) { d.limits.Delete(at) }

// Refusing lists the servers that refuse durable writes with the bucket's number of replicas.
func (d *DurableReplicas) Refusing(doc store.BucketDoc) (nodes []string) {
	for _, node := range doc.Servers {
		if most, ok := d.limits.Load(bucketOn{doc.Name, node}); ok && most.(int) < doc.Replicas {
			nodes = append(nodes, node)
		}
	}
	return nodes
}
