package publish

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Clients use exactly the capabilities that a bucket's map lists. So a map must list only those
// that all servers of the bucket support.

// capabilities are the names that clients know, with the features that a node must
// support for each.
//
// Range scans have no feature of their own, but were introduced together with lookups on replicas.
// querySystemCollection and mobileSystemCollection are omitted because they promise system
// collections that we don't create. couchapi is omitted because there are no views.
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
	// Clients only run transactions if this capability is listed. It also requires the features in
	// bodyFromXattr, because without those, transactions would report success but change nothing.
	{"tombstonedUserXAttrs", append([]mcbp.Feature{mcbp.FeatureCreateAsDeleted}, bodyFromXattr...)},
	{"rangeScan", []mcbp.Feature{mcbp.FeatureSubdocReplicaRead}},
	{"subdoc.ReplicaRead", []mcbp.Feature{mcbp.FeatureSubdocReplicaRead}},
	{"subdoc.BinaryXattr", []mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureBinaryXattr}},
	{"subdoc.AccessDeleted", []mcbp.Feature{mcbp.FeatureAccessDeleted}},
}

// bodyFromXattr are the features for replacing a document's body with an extended attribute.
// Several other capabilities are tied to them too, because in practice every engine that supports
// subdocument operations has these features.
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

// commonCapabilities returns the capabilities that all servers of a bucket support, given the
// servers' answers.
//
// Its first parameter is the result of the previous call. Servers that haven't answered are assumed
// to still have those capabilities. If there is no previous result and some server hasn't answered,
// commonCapabilities returns nil.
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
