package workload

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Referee polls the nodes to check that no vbucket has two actives.
type Referee struct {
	stop   context.CancelFunc
	group  sync.WaitGroup
	nodes  []polledNode
	double []TwoActives
}

type polledNode struct {
	name    string
	session *kv.Session
}

// TwoActives are two nodes that were active for a vbucket at the same time.
type TwoActives struct {
	VB            uint16
	First, Second string
}

func (t TwoActives) String() string {
	return fmt.Sprintf("vb %d on %s and %s", t.VB, t.First, t.Second)
}

// pollInterval is the interval between polls of all nodes.
const pollInterval = 100 * time.Millisecond

// StartReferee starts polling the nodes, which need not have the bucket yet.
func StartReferee(ctx context.Context, nodes []Node, credentials kv.Credentials, bucket string) *Referee {
	ctx, stop := context.WithCancel(ctx)
	r := &Referee{stop: stop}
	for _, node := range nodes {
		endpoint := kv.Endpoint{Node: node.Name, Addr: node.Addr, Credentials: credentials}
		r.nodes = append(r.nodes, polledNode{node.Name, kv.NewSession(endpoint, bucket, nil)})
	}
	r.group.Go(func() {
		ticks := time.NewTicker(pollInterval)
		defer ticks.Stop()
		for {
			select {
			case <-ticks.C:
				r.poll(ctx)
			case <-ctx.Done():
				return
			}
		}
	})
	return r
}

// poll looks for vbuckets with two actives. It asks the nodes one after another, so if two nodes
// both report a vbucket as active, the vbucket may just have moved in between. Therefore poll asks
// the first node again, and only records the vbucket if it is still active there.
func (r *Referee) poll(ctx context.Context) {
	before := make([]map[uint16]bool, len(r.nodes))
	for i, node := range r.nodes {
		before[i] = node.actives(ctx)
	}
	suspects := map[uint16][2]int{}
	for second := range before {
		for vb := range before[second] {
			for first := range second {
				if before[first][vb] {
					suspects[vb] = [2]int{first, second}
				}
			}
		}
	}
	again := map[int]map[uint16]bool{}
	for vb, both := range suspects {
		first := both[0]
		if again[first] == nil {
			again[first] = r.nodes[first].actives(ctx)
		}
		if again[first][vb] {
			r.double = append(r.double, TwoActives{vb, r.nodes[first].name, r.nodes[both[1]].name})
		}
	}
}

// actives are the vbuckets for which the node is active; none if it does not answer.
func (n polledNode) actives(ctx context.Context) map[uint16]bool {
	actives := map[uint16]bool{}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	client, err := n.session.Client(ctx)
	if err != nil {
		return actives
	}
	states, err := client.VBucketStates(ctx)
	if err != nil {
		return actives
	}
	for vb, info := range states {
		if info.State == mcbp.VBucketActive {
			actives[vb] = true
		}
	}
	return actives
}

// Stop polls once more, and returns what was found.
func (r *Referee) Stop(ctx context.Context) []TwoActives {
	r.stop()
	r.group.Wait()
	r.poll(context.WithoutCancel(ctx))
	for _, node := range r.nodes {
		_ = node.session.Close() // polling has stopped
	}
	return r.double
}
