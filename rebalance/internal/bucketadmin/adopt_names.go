package bucketadmin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// memberAt returns the member that an address in the newest map stands for. That can be ambiguous:
// a new member may have taken over the address of a member that is gone, and the map may be from
// before or after that change. Published maps contain no node names, so memberAt decides by the
// names in the replication topologies of the active copies.
func (a *adoption) memberAt(ctx context.Context, addr string) (string, error) {
	names := settings.NamesOf(slices.DeleteFunc(a.Members.All(), func(n cluster.Node) bool { return n.Addr != addr }))
	if len(names) == 0 {
		return "", fmt.Errorf("the map of %q names %s, which is not a member: "+
			"add it to the configuration or, if a manager is running, run %s",
			a.bucket, addr, advice.UnknownAddr(addr).Command)
	}
	answering := lists.Exclude(names, a.without...)
	if len(names) == 1 && (len(answering) == 1 || a.disaster) {
		return names[0], nil
	}
	inUse, err := a.namesInTopologies(ctx)
	if err != nil {
		return "", err
	}
	for _, name := range slices.Concat(answering, names) {
		if slices.Contains(inUse, name) {
			return name, nil
		}
	}
	if len(answering) > 0 {
		return answering[0], nil
	}
	if unknown := lists.Exclude(inUse, settings.NamesOf(a.Members.All())...); len(unknown) > 0 {
		return "", fmt.Errorf("the copies of %q at %s no longer belong to %s: "+
			"add %s to the configuration, and adopt the bucket with --standalone",
			a.bucket, addr, names[0], strings.Join(unknown, ", "))
	}
	return names[0], nil
}

// namesInTopologies returns the node names that appear in the replication topologies of the
// bucket's active copies, sorted. It only asks the nodes in a.holders.
func (a *adoption) namesInTopologies(ctx context.Context) (names []string, err error) {
	answers, err := engineconn.OnNodes(a.holders, "asking for copies", func(node string) (map[uint16]kv.VBucketInfo, error) {
		copies, err := a.Staleness.CopiesOn(ctx, node, a.bucket)
		if engineconn.WithoutBucket(err) { // the node only has the map
			return nil, nil
		}
		return copies, err
	})
	for _, copies := range answers {
		for _, info := range copies {
			for _, chain := range info.Topology {
				names = append(names, chain...)
			}
		}
	}
	slices.Sort(names)
	return lists.Exclude(slices.Compact(names), ""), err
}
