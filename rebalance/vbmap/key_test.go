package vbmap_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestVBucketOfKnownKeys(t *testing.T) {
	// crc32("foo") = 0x8c736521, crc32("bar") = 0x76ff8caa: bits 16 to 30 modulo 1024.
	assert.Equal(t, uint16(0x0c73%1024), vbmap.VBucketOf("foo", 1024))
	assert.Equal(t, uint16(0x76ff%1024), vbmap.VBucketOf("bar", 1024))
	assert.Equal(t, uint16(0), vbmap.VBucketOf("foo", 1))
}

func ExampleVBucketOf() {
	m := vbmap.Map{{"n0", "n1"}, {"n1", "n2"}, {"n2", "n0"}, {"n0", "n2"}}
	vb := vbmap.VBucketOf("order-17", len(m))
	fmt.Printf("vb %d is active on %s\n", vb, m[vb][0])
	// Output: vb 2 is active on n2
}
