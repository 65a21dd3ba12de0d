package publish

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestMapThatStatesTooManyReplicasIsRefused(t *testing.T) {
	const text = `{"name": "orders", "vBucketServerMap": {"numReplicas": 2000000000, "serverList": ["h:1"], "vBucketMap": [[0]]}}`
	_, err := Parse([]byte(text), "orders").Document(func(string) (string, error) { return "n0", nil })
	assert.ErrorContains(t, err, "the map states 2000000000 replicas")
}
