package publish

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Clients use exactly the capabilities that a bucket's map lists. So a map must list only those
// that all servers of the bucket support.

// capabilities lists the bucket capabilities that can be advertised to clients. Each comes with the
// HELLO features that a node must support for it.
//
// There is no feature for range scans, so rangeScan goes by the feature for subdocument reads from
// replicas, which was introduced at the same time.
//
// Some of Couchbase Server's capabilities are never advertised. querySystemCollection and
// mobileSystemCollection promise system collections that we don't create, and couchapi promises
// views.
var capabilities = []struct {
	name  string
	needs []mcbp.Feature
}{
	{"cbhello", nil},
	{"cccp", nil},
	{"dcp", nil},
	{"nodesExt", nil},
	{"touch", nil},
	{"collections", []mcbp.Feature{mcbp.FeatureCollections}},
	{"durableWrite", []mcbp.Feature{mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication}}, // for requests with a durability level
	{"preserveExpiry", []mcbp.Feature{mcbp.FeaturePreserveExpiry}},
	{"dcp.IgnorePurgedTombstones", bodyFromXattr},
	{"subdoc.ReplaceBodyWithXattr", bodyFromXattr},
	{"subdoc.ReviveDocument", bodyFromXattr},
	{"xattr", bodyFromXattr},
	{"xdcrCheckpointing", bodyFromXattr},
	{"subdoc.DocumentMacroSupport", []mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureDocumentMacros}},
	// Clients only run transactions if this capability is listed. So it is only listed if the node
	// also supports what transactions need, the features in bodyFromXattr. Without those, a
	// transaction would report success but change nothing.
	{"tombstonedUserXAttrs", append([]mcbp.Feature{mcbp.FeatureCreateAsDeleted}, bodyFromXattr...)},
	{"rangeScan", []mcbp.Feature{mcbp.FeatureSubdocReplicaRead}},
	{"subdoc.ReplicaRead", []mcbp.Feature{mcbp.FeatureSubdocReplicaRead}},
	{"subdoc.BinaryXattr", []mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureBinaryXattr}},
	{"subdoc.AccessDeleted", []mcbp.Feature{mcbp.FeatureAccessDeleted}},
}

// bodyFromXattr lists the features that a node needs to replace a document's body with the value of
// an extended attribute. Every engine still in use that supports subdocument operations has them,
// so [capabilities] also uses this list for several unrelated entries.
var bodyFromXattr = []mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureReplaceBody}

// defaultCapabilities are advertised until the nodes have reported their features.
var defaultCapabilities = []string{"cbhello", "collections", "durableWrite", "nodesExt"}

// capabilityFeatures returns all features that capabilities depend on.
func capabilityFeatures() (features []mcbp.Feature) {
	for _, c := range capabilities {
		features = append(features, c.needs...)
	}
	slices.Sort(features)
	return slices.Compact(features)
}

// capabilitiesOf returns the capabilities of a node with these features, sorted.
func capabilitiesOf(agreed []mcbp.Feature) (names []string) {
	for _, c := range capabilities {
		if !slices.ContainsFunc(c.needs, func(f mcbp.Feature) bool { return !slices.Contains(agreed, f) }) {
			names = append(names, c.name)
		}
	}
	slices.Sort(names)
	return names
}

// commonCapabilities returns the capabilities that all servers of a bucket support, given the list
// that each server has reported.
//
// A server that hasn't answered is assumed to support the capabilities that were published earlier.
// If there are none to fall back on, the result is nil.
func commonCapabilities(earlier []string, servers []string, answers map[string][]string) []string {
	var common []string
	if len(answers) < len(servers) {
		if earlier == nil {
			return nil
		}
		common = earlier
	}
	for _, server := range servers {
		has, answered := answers[server]
		switch {
		case !answered:
		case common == nil:
			common = has
		default:
			common = slices.DeleteFunc(slices.Clone(common), func(name string) bool { return !slices.Contains(has, name) })
		}
	}
	return common
}
