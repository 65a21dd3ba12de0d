package nodes

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestARefusedCreationNamesADirectoryOutsideTheEnginesFolder(t *testing.T) {
	refused := &kv.StatusError{Op: mcbp.OpCreateBucket, Status: mcbp.StatusNotStored, Message: "generic failure"}
	for _, directory := range []string{"/srv/buckets", "../buckets"} {
		err := withDirectory(refused, cluster.BucketConfig{Directory: directory})
		assert.ErrorContains(t, err, "unable to write to the directory "+directory)
		assert.ErrorIs(t, err, refused)
	}
	assert.Same(t, refused, withDirectory(refused, cluster.BucketConfig{Directory: "data/after-0a1b2c3d"}))
	assert.Equal(t, context.Canceled, withDirectory(context.Canceled, cluster.BucketConfig{Directory: "/srv/buckets"}))
	assert.NoError(t, withDirectory(nil, cluster.BucketConfig{Directory: "/srv/buckets"}))
}
