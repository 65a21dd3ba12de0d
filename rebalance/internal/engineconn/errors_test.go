package engineconn

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// noBucket is the answer of a node without the bucket.
func noBucket() error {
	return &kv.ConnectError{Step: kv.StepSelectBucket, Err: mcbp.StatusKeyNotFound}
}

func TestWithoutBucket(t *testing.T) {
	assert.True(t, WithoutBucket(noBucket()))
	assert.True(t, WithoutBucket(mcbp.StatusConfigOnly), "it has the map only")
	assert.False(t, WithoutBucket(mcbp.StatusKeyNotFound), "a document")
	assert.False(t, WithoutBucket(&kv.ConnectError{Step: kv.StepSelectBucket, Err: mcbp.StatusNoAccess}))
	assert.False(t, WithoutBucket(nil))
}

func TestEach(t *testing.T) {
	values, failed := Each([]string{"n0", "n1", "n2"}, func(node string) (string, error) {
		if node == "n1" {
			return "", mcbp.StatusBusy
		}
		return "answer of " + node, nil
	})
	assert.Equal(t, map[string]string{"n0": "answer of n0", "n2": "answer of n2"}, values)
	require.ErrorIs(t, failed, mcbp.StatusBusy)
	_, failed = Each([]string{"n0"}, func(string) (int, error) { return 1, nil })
	assert.Nil(t, failed)
}
