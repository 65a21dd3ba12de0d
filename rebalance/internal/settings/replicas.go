package settings

import (
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// SafeReplicas is the number of replicas with which a vbucket keeps a majority of its copies while
// one node is away, so that durable writes survive a reboot.
const SafeReplicas = 2

// DefaultReplicas returns the number of replicas of a new bucket for which none was chosen. Each
// copy needs a node of its own. Count the failed-over nodes too, because they may only be
// rebooting.
func DefaultReplicas(kind cluster.BucketKind, nodes int) int {
	wanted := SafeReplicas
	if kind == cluster.Ephemeral {
		wanted = 1
	}
	return max(0, min(wanted, nodes-1))
}

// ChoosesReplicas reports whether the request for a new bucket gives a number of replicas.
func ChoosesReplicas(b cluster.BucketConfig) bool { return b.Replicas != 0 || b.NoReplicas }

// NewBucket returns the request for a new bucket with the settings in carrier. The carrier's number
// of replicas is given separately, because it is a pointer: nil asks for the default, and 0 for
// none.
func NewBucket(name string, replicas *int, carrier any) cluster.BucketConfig {
	return Merge(cluster.BucketConfig{Name: name, NoReplicas: replicas != nil && *replicas == 0}, carrier)
}

func checkNoReplicas(b cluster.BucketConfig) error {
	if b.NoReplicas && b.Replicas != 0 {
		return invalidSetting(fmt.Sprintf("bucket %q: NoReplicas is set, but Replicas is %d", b.Name, b.Replicas))
	}
	return nil
}
