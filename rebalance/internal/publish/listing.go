package publish

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/rebalance/store"
)

// This file decides which nodes are in the list that clients get before they select a bucket.
//
// SDKs with the C++ core open a bucket on a random node of that list. They give up if the node
// refuses the bucket, as a restarted node does until it admits clients. They crash if the node is
// missing from the bucket's map, or if the list is empty. So the list contains the nodes that serve
// the most buckets, which normally means all buckets. Clients find the other nodes in the buckets'
// maps.

// listing is the state from which the list of nodes is built. It is kept in memory only, so the
// list can change even while the store accepts no writes.
type listing struct {
	mu sync.Mutex
	// admits says whether a bucket on a node admits clients. It has no entry if that is unknown.
	admits map[target]bool
	// These fields hold the newest list of nodes twice: as a slice, and encoded for sending.
	nodes []Node
	last  config
}

// SetAdmission records whether a bucket on a node admits clients. It does nothing if ctx has ended,
// so a late call can't undo [Publisher.ForgetAdmission].
func (p *Publisher) SetAdmission(ctx context.Context, bucket, node string, admits bool) {
	p.listing.mu.Lock()
	defer p.listing.mu.Unlock()
	at := target{bucket, node}
	if before, known := p.listing.admits[at]; ctx.Err() == nil && (!known || before != admits) {
		p.listing.admits[at] = admits
		p.System.Whereis(processName).Cast(admissionChanged{})
	}
}

// ForgetAdmission discards what [Publisher.SetAdmission] has recorded about whether a node lets
// clients use a bucket. It is called when the manager stops monitoring the bucket on that node.
func (p *Publisher) ForgetAdmission(bucket, node string) {
	p.listing.mu.Lock()
	defer p.listing.mu.Unlock()
	delete(p.listing.admits, target{bucket, node})
}

// IsAdmitted reports whether a bucket on a node is known to admit clients.
func (p *Publisher) IsAdmitted(bucket, node string) bool {
	p.listing.mu.Lock()
	defer p.listing.mu.Unlock()
	return p.listing.admits[target{bucket, node}]
}

// readList builds the list of nodes for clients from the servers of all buckets in the store. If
// there are no buckets, it lists all cluster members instead, under revision 0.
func (p *Publisher) readList(ctx context.Context) (config, error) {
	done, err := p.Locks.Take(ctx, NodeList, "") // or an older reading could get a newer revision
	if err != nil {
		return config{}, err
	}
	defer done()
	docs, err := p.Buckets.List(ctx)
	if err != nil {
		return config{}, err
	}
	members := p.Nodes()
	if len(docs) == 0 {
		text, err := encodeNodeList(0, members, p.TLS, manager{p.Management, p.External})
		return config{config: text}, err
	}
	return p.listing.update(docs, members, p.TLS)
}

// update rebuilds the list of nodes from the given buckets, and returns it. The list only gets a
// new revision if its content has changed. Otherwise every vbucket move would cause the same list
// to be sent again.
func (l *listing) update(docs []store.BucketDoc, members []Node, tls bool) (next config, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	next.byBucket = map[string][]string{}
	served, closed := map[string]int{}, map[string]int{}
	for _, doc := range docs {
		if revision := int64(doc.Revision); revision > next.stored {
			next.stored, next.management = revision, managerOf(doc.Clients)
		}
		next.byBucket[doc.Name] = doc.Servers
		for _, node := range doc.Servers {
			if l.isOpen(target{doc.Name, node}) {
				served[node]++
			} else {
				closed[node]++
			}
		}
	}
	most := slices.Max(append(slices.Collect(maps.Values(served)), 0))
	var nodes []Node
	for _, node := range members {
		if served[node.Name]+closed[node.Name] == 0 {
			continue
		}
		next.servers = append(next.servers, node.Name)
		if served[node.Name] < most {
			next.unlisted = append(next.unlisted, node.Name)
			continue
		}
		nodes = append(nodes, Node{Name: node.Name, Addr: node.Addr, External: node.External, Group: node.Group})
	}
	if len(nodes) == 0 {
		nodes = members
	}
	next.partial = most < len(docs)
	next.stored = max(next.stored, l.last.stored) // the newest bucket may have been deleted
	next.revision = l.last.revision
	if !slices.Equal(nodes, l.nodes) || next.management != l.last.management || next.partial != l.last.partial {
		next.revision = max(next.revision+1, next.stored)
	}
	if next.config, err = encodeNodeList(next.revision, nodes, tls, next.management); err == nil {
		l.nodes, l.last = nodes, next
	}
	return next, err
}

// isOpen reports whether a server lets clients select a bucket. For a server that hasn't reported
// yet, it returns whether the server is already in the list of nodes, so that missing information
// doesn't change the list. If there is no list yet, such a server counts as open.
func (l *listing) isOpen(at target) bool {
	if admits, known := l.admits[at]; known {
		return admits
	}
	return l.nodes == nil || slices.ContainsFunc(l.nodes, func(n Node) bool { return n.Name == at.node })
}

// newest returns the list that was read last.
func (l *listing) newest() config {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last
}
