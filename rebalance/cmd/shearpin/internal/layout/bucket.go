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

const defaultVBuckets = 1024

// settingsOf converts a bucket from a manager's configuration file to [BucketSettings]. If the
// bucket just has the default settings for a cluster with this number of nodes, the result is the
// zero value, which means "use the defaults".
func settingsOf(b config.Bucket, nodes int) (defaults BucketSettings) {
	if settings := (BucketSettings{
		new(cmp.Or(b.VBuckets, defaultVBuckets)), b.Replicas, int64(b.Quota),
	}); settings.YAML(nodes) != defaults.YAML(nodes) {
		return settings
	}
	return defaults
}

// YAML returns the bucket's lines in the configuration of a cluster with the given number of nodes.
func (b BucketSettings) YAML(nodes int) string {
	return fmt.Sprintf(`    vbuckets: %d # cannot be changed later
    replicas: %d # 0 to 3; each needs another node
    quota: %v # memory on each node`,
		*cmp.Or(b.VBuckets, new(defaultVBuckets)), *cmp.Or(b.Replicas,
			new(min(config.DefaultReplicas, nodes-1))), config.Bytes(cmp.Or(b.Quota, 256<<20)))
}
