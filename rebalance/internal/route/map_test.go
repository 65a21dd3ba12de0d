package route

import (
	"crypto/tls"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestMapIndexesNodesInNodesExtOrder(t *testing.T) {
	c, err := new(Options).parse([]byte(`{"rev":7,"revEpoch":2,"nodeLocator":"vbucket",
		"vBucketServerMap":{"serverList":["b:2","a:1"],"vBucketMap":[[0,1],[1,0],[-1,1],[2,0],[]]},
		"nodesExt":[{"hostname":"a","services":{"kv":1,"mgmt":9}},{"services":{"kv":3,"mgmt":9}},{"hostname":"c","services":{"mgmt":9}}]}`),
		"127.0.0.1:3", nil)
	require.NoError(t, err)
	assert.Equal(t, []int64{2, 7}, []int64{c.Epoch, c.Rev})
	assert.Equal(t, 5, c.VBuckets())
	for vb, want := range []string{"a:1", "127.0.0.1:3", "", "", ""} {
		addr, ok := c.Active(uint16(vb))
		assert.Equal(t, want, addr, "vb %d", vb)
		assert.Equal(t, want != "", ok, "vb %d", vb)
	}
	assert.Equal(t, []string{"a:1", "127.0.0.1:3"}, c.Addrs())
}

func TestAnUnusableMapIsRefused(t *testing.T) {
	_, err := new(Options).parse([]byte(`{"rev":3,"nodesExt":[]}`), "h:1", nil)
	assert.ErrorIs(t, err, ErrNoMap)
	_, err = new(Options).parse([]byte(`{"rev":3,"nodesExt":[{}],"vBucketServerMap":{"vBucketMap":[[0],[1]]}}`), "h:1", nil)
	assert.ErrorContains(t, err, "vbucket 1 refers to node index 1, but there are 1 nodes")
	_, err = new(Options).parse([]byte(`<html>`), "h:1", nil)
	assert.ErrorContains(t, err, "cluster configuration")
}

func TestMapsAreOrderedByEpochAndRevision(t *testing.T) {
	at := func(epoch, rev int64) *Map { return &Map{Epoch: epoch, Rev: rev} }
	assert.True(t, at(1, 1).NewerThan(nil))
	assert.True(t, at(1, 2).NewerThan(at(1, 1)))
	assert.True(t, at(2, 1).NewerThan(at(1, 9)))
	assert.False(t, at(1, 9).NewerThan(at(2, 1)))
	assert.False(t, at(1, 1).NewerThan(at(1, 1)))
}

func TestSeedsSelectInternalOrExternalAddresses(t *testing.T) {
	const config = `{"vBucketServerMap":{"vBucketMap":[[0,1]]},"nodesExt":[
		{"hostname":"a","services":{"kv":1,"kvSSL":2},"alternateAddresses":{"external":{"hostname":"gate","ports":{"kv":11,"kvSSL":12}}}},
		{"hostname":"b","services":{"kv":1,"kvSSL":2},"alternateAddresses":{"external":{"hostname":"b","ports":{"kv":1,"kvSSL":2}}}}]}`
	for seed, want := range map[string][]string{
		"a:1": {"a:1", "b:1"}, "b:1": {"a:1", "b:1"}, "alias:1": {"gate:11", "b:1"}, "gate:11": {"gate:11", "b:1"},
	} {
		m, err := (&Options{Seeds: []string{seed}}).parse([]byte(config), seed, nil)
		require.NoError(t, err)
		assert.Equal(t, want, m.Addrs(), seed)
	}
	m, err := (&Options{Seeds: []string{"gate:12"}, TLS: new(tls.Config)}).parse([]byte(config), "gate:12", nil)
	require.NoError(t, err)
	assert.Equal(t, []string{"gate:12", "b:2"}, m.Addrs())

	// The node of the seed has left, or has another external address.
	c := New(Options{Seeds: []string{"gate:11"}})
	defer c.Close()
	require.NoError(t, c.adopt([]byte(config), "gate:11"))
	require.NoError(t, c.adopt([]byte(`{"rev":1,`+strings.Replace(config[1:], "11", "13", 1)), "b:1"))
	assert.Equal(t, []string{"gate:13", "b:1"}, c.newest.Addrs())
	m, err = (&Options{Seeds: []string{"gone:1"}}).parse([]byte(config), "a:1", &Map{})
	require.NoError(t, err)
	assert.Equal(t, []string{"a:1", "b:1"}, m.Addrs(), "a client that began inside stays there")
}
