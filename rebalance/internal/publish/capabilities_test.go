package publish

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// The HELLO features that three engine versions and the embedded node accept.
var (
	agreedEmbedded = []mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication, mcbp.FeatureCollections}
	agreed72       = append(slices.Clone(agreedEmbedded), mcbp.FeaturePreserveExpiry,
		mcbp.FeatureCreateAsDeleted, mcbp.FeatureDocumentMacros, mcbp.FeatureReplaceBody)
	agreed76 = append(slices.Clone(agreed72), mcbp.FeatureSubdocReplicaRead, mcbp.FeatureBinaryXattr)
	agreed80 = append(slices.Clone(agreed76), mcbp.FeatureAccessDeleted)
)

func TestMapAdvertisesNodeCapabilities(t *testing.T) {
	embedded := []string{"cbhello", "cccp", "collections", "dcp", "durableWrite", "nodesExt", "touch"}
	with72 := []string{
		"cbhello", "cccp", "collections", "dcp", "dcp.IgnorePurgedTombstones", "durableWrite", "nodesExt", "preserveExpiry",
		"subdoc.DocumentMacroSupport", "subdoc.ReplaceBodyWithXattr", "subdoc.ReviveDocument", "tombstonedUserXAttrs", "touch", "xattr",
		"xdcrCheckpointing",
	}
	assert.Equal(t, embedded, capabilitiesOf(agreedEmbedded))
	assert.Equal(t, with72, capabilitiesOf(agreed72))
	assert.Subset(t, capabilitiesOf(agreed76), append([]string{"rangeScan", "subdoc.ReplicaRead"}, with72...))
	assert.Contains(t, capabilitiesOf(agreed80), "subdoc.AccessDeleted")
	assert.Subset(t, capabilityFeatures(), agreed80, "all of them are asked for")
}

// Clients that see one of these without the other write transactions that change nothing.
func TestTransactionCapabilitiesAreAdvertisedAllOrNothing(t *testing.T) {
	for i := range 1 << len(agreed80) {
		var agreed []mcbp.Feature
		for bit, f := range agreed80 {
			if i>>bit&1 == 1 {
				agreed = append(agreed, f)
			}
		}
		names := capabilitiesOf(agreed)
		if slices.Contains(names, "tombstonedUserXAttrs") || slices.Contains(names, "subdoc.ReviveDocument") {
			assert.Contains(t, names, "subdoc.ReplaceBodyWithXattr", "%v", agreed)
		}
	}
}

func TestBucketAdvertisesOnlyCapabilitiesCommonToAllServers(t *testing.T) {
	servers := []string{"n0", "n1"}
	for _, c := range []struct {
		why     string
		earlier []string
		answers map[string][]string
		want    []string
	}{
		{"the lowest common set", nil, map[string][]string{"n0": {"a", "b", "c"}, "n1": {"b", "c", "d"}}, []string{"b", "c"}},
		{"more than before, after an upgrade", []string{"b"}, map[string][]string{"n0": {"a", "b"}, "n1": {"a", "b"}}, []string{"a", "b"}},
		{"never more while one is silent", []string{"b"}, map[string][]string{"n0": {"a", "b"}}, []string{"b"}},
		{"less at once", []string{"a", "b"}, map[string][]string{"n0": {"b"}}, []string{"b"}},
		{"nothing is known yet", nil, map[string][]string{"n0": {"a"}}, nil},
	} {
		assert.Equal(t, c.want, commonCapabilities(c.earlier, servers, c.answers), c.why)
	}
}
