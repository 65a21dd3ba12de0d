package layout

import (
	"cmp"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

// BucketSettings are the settings of the first bucket. Zero fields select the defaults.
type BucketSettings struct {
	VBuckets *int  `json:"vbuckets,omitempty"`
	Replicas *int  `json:"replicas,omitempty"`
	Quota    int64 `json:"quota_bytes,omitempty"`
}

const (
	defaultVBuckets = 1024
	defaultReplicas = 1
	defaultQuota    = 256 << 20
)

// settingsOf converts a bucket from a manager's configuration file to [BucketSettings]. It leaves
// out the settings that have their defaults for a cluster with this number of nodes.
func settingsOf(b config.Bucket, nodes int) (settings BucketSettings) {
	if b.VBuckets != 0 && b.VBuckets != defaultVBuckets {
		settings.VBuckets = &b.VBuckets
	}
	if b.Replicas != nil && *b.Replicas != min(defaultReplicas, nodes-1) {
		settings.Replicas = b.Replicas
	}
	if b.Quota != defaultQuota {
		settings.Quota = int64(b.Quota)
	}
	return settings
}

// YAML returns the bucket's lines in the configuration of a cluster with the given number of nodes.
func (b BucketSettings) YAML(nodes int) string {
	return fmt.Sprintf(`    vbuckets: %d # cannot be changed later
    replicas: %d # 0 to 3; each needs another node
    quota: %v # memory on each node`,
		*cmp.Or(b.VBuckets, new(defaultVBuckets)), *cmp.Or(b.Replicas,
			new(min(defaultReplicas, nodes-1))), config.Bytes(cmp.Or(b.Quota, defaultQuota)))
}
