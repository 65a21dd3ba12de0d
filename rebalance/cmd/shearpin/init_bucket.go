package main

import (
	"fmt"
	"strconv"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

// bucketFlags are the settings of the first bucket.
type bucketFlags struct {
	VBuckets *int         `name:"vbuckets" placeholder:"N" help:"The first bucket's number of vbuckets; cannot be changed later (1024)."`
	Replicas *int         `placeholder:"N" help:"The first bucket's number of replicas, 0 to 3. Default: 1, or 0 with a single node."`
	Quota    config.Quota `placeholder:"SIZE" help:"The first bucket's memory quota per node, such as 512MiB or 2GiB (256MiB)."`
}

func (f bucketFlags) settings() layout.BucketSettings {
	return layout.BucketSettings{VBuckets: f.VBuckets, Replicas: f.Replicas, Quota: int64(f.Quota)}
}

// checkBucket checks the first bucket of a new cluster with the given number of nodes.
func (c *initCommand) checkBucket(nodes int) error {
	switch err := kv.CheckBucketName(c.Bucket); {
	case err != nil:
		return &demo.FlagError{Flag: "--bucket", Value: c.Bucket, Why: err.Error()}
	case c.VBuckets != nil && (*c.VBuckets < 1 || *c.VBuckets > settings.MaxVBuckets):
		return &demo.FlagError{Flag: "--vbuckets", Value: strconv.Itoa(*c.VBuckets), Why: fmt.Sprintf("must be 1 to %d", settings.MaxVBuckets)}
	case c.Replicas != nil && (*c.Replicas < 0 || *c.Replicas > min(settings.MaxReplicas, nodes-1)):
		why := fmt.Sprintf("must be 0 to %d, and less than the number of nodes (%d)", settings.MaxReplicas, nodes)
		return &demo.FlagError{Flag: "--replicas", Value: strconv.Itoa(*c.Replicas), Why: why}
	}
	return nil
}
