package users

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

const (
	allBuckets = "*"
	// scopeAdmin is a role that the management port enforces. Engines can't enforce it, because
	// they only let a user change collections if that user may also delete buckets.
	scopeAdmin = "scope_admin"
)

// grant lists privileges, by the names that engines use.
type grant struct{ node, bucket []string }

// roles maps each role to its privileges. The roles match those of Couchbase's own manager,
// except that data_dcp_reader may read statistics. A backup needs them to tell whether an increment
// would miss deletions.
var roles = map[string]grant{
	"data_reader": {bucket: []string{"Read", "RangeScan", "SystemCollectionLookup"}},
	"data_writer": {bucket: []string{"Insert", "Upsert", "Delete"}},
	"data_dcp_reader": {
		node:   []string{"IdleConnection"},
		bucket: []string{"Read", "DcpStream", "DcpProducer", "SystemXattrRead", "SystemCollectionLookup", "SimpleStats"},
	},
	"bucket_full_access": {node: []string{"IdleConnection"}, bucket: []string{
		"Read", "RangeScan", "SystemCollectionLookup", "Insert", "Upsert", "Delete", "DcpStream", "DcpProducer", "DcpConsumer",
		"SystemXattrRead", "SystemXattrWrite", "MetaWrite", "SimpleStats",
	}},
	// This role needs no privilege from the engine. But a user can only select a bucket with at
	// least one privilege for it, so the role gets one that allows nothing by itself.
	scopeAdmin: {bucket: []string{"SystemCollectionLookup"}},
}

// Canonical returns roles in the form in which they are stored: sorted, without duplicates, and
// spelled NAME:BUCKET. It also accepts Couchbase's spellings NAME[BUCKET], NAME[BUCKET:*] and
// NAME[BUCKET:*:*], in which the stars stand for all scopes and all collections.
func Canonical(given []cluster.Role) (all []cluster.Role) {
	for _, role := range given {
		if found := couchbaseRole.FindStringSubmatch(string(role)); found != nil {
			role = cluster.Role(found[1] + ":" + found[2])
		}
		all = append(all, role)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

var couchbaseRole = regexp.MustCompile(`^(\w+)\[([^\]]*?)(?::\*){0,2}\]$`)

func split(role cluster.Role) (name, bucket string) {
	name, bucket, _ = strings.Cut(string(role), ":")
	return name, bucket
}

func checkRoles(given []cluster.Role) error {
	for _, role := range Canonical(given) {
		name, bucket := split(role)
		if _, known := roles[name]; !known || bucket == "" {
			return invalid("role %q must be NAME:BUCKET or NAME:*, with one of the names %s",
				role, strings.Join(slices.Sorted(maps.Keys(roles)), ", "))
		}
		if err := kv.CheckBucketName(bucket); err != nil && bucket != allBuckets {
			return invalid("role %q: %v", role, err)
		}
	}
	return nil
}

// MayChangeCollections reports whether one of the roles allows changing a bucket's collections.
func MayChangeCollections(given []cluster.Role, bucket string) bool {
	return slices.ContainsFunc(given, func(role cluster.Role) bool {
		name, its := split(role)
		return name == scopeAdmin && (its == bucket || its == allBuckets)
	})
}

// Privileges is a user's entry in an engine's RBAC file.
type Privileges struct {
	Domain  string              `json:"domain"`
	Node    []string            `json:"privileges"`
	Buckets map[string][]string `json:"buckets"`
}

func privileges(given []cluster.Role) Privileges {
	// Every user gets SystemSettings, because clients need that privilege to get the cluster map.
	p := Privileges{Domain: "local", Node: []string{"SystemSettings"}, Buckets: map[string][]string{}}
	for _, role := range given {
		name, bucket := split(role)
		p.Node, p.Buckets[bucket] = lists.Union(p.Node, roles[name].node), lists.Union(p.Buckets[bucket], roles[name].bucket)
	}
	for bucket, own := range p.Buckets { // the engine ignores * for a bucket that has its own entry
		p.Buckets[bucket] = lists.Union(own, p.Buckets[allBuckets])
	}
	return p
}

// RolesFor returns the users that have roles for a bucket, each with only those roles. Roles for
// all buckets don't count.
func RolesFor(all []cluster.User, bucket string) (found []cluster.User) {
	for _, user := range all {
		roles := slices.DeleteFunc(slices.Clone(user.Roles), func(role cluster.Role) bool { _, its := split(role); return its != bucket })
		if len(roles) > 0 {
			found = append(found, cluster.User{Name: user.Name, Roles: roles})
		}
	}
	return found
}
