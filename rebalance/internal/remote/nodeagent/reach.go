package nodeagent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
)

// This file finds out whether this node reaches another node's engine. The leader asks that before
// a failover, and the other node's agent asks it before it fences. Both get their answers from
// [Host.probe], so that the two decisions rest on the same facts.

const (
	// probeTimeout is the longest that another node's engine may take to answer.
	probeTimeout = 2 * time.Second
	// replicationSilence is the longest that a working replication goes without a message.
	replicationSilence = 1500 * time.Millisecond
	// maxReachAnswer limits the size of another agent's answer, in bytes.
	maxReachAnswer = 64 << 10
)

// probe answers a [wire.ProbeRequest]. It only tries members of the cluster, and doesn't log in
// unless it is asked about buckets, because a login is slow on a busy engine.
func (h *Host) probe(ctx context.Context, _ string, asked wire.Probe) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, min(cmp.Or(asked.Timeout, probeTimeout), probeTimeout))
	defer cancel()
	engine, isMember := h.nodes.find(asked.Node)
	if !isMember {
		return nil, fmt.Errorf("the agent knows no node %q", asked.Node)
	}
	if err := greet(ctx, engine); errors.Is(err, resolve.ErrUnresolved) {
		return nil, err // without an address, this agent can't tell whether the engine is up
	} else if err != nil {
		return wire.Probed{Gone: meansGone(err)}, nil
	}
	serves := func(bucket string) bool { return h.serves(ctx, asked.Node, bucket) }
	return wire.Probed{Serves: slices.ContainsFunc(asked.Buckets, serves)}, nil
}

// greet connects to an engine without logging in.
func greet(ctx context.Context, engine kv.Endpoint) error {
	engine.Credentials = kv.Credentials{}
	client, err := kv.Connect(ctx, engine, "")
	if err == nil {
		_ = client.Close()
	}
	return err
}

// meansGone reports whether a failure to connect would make a manager count an engine as gone.
func meansGone(err error) bool {
	return health.Node{State: cluster.NodeDown, Problem: health.Diagnose(err).Problem}.Gone()
}

// serves reports whether a node's engine is seen to admit clients to an active of a bucket.
func (h *Host) serves(ctx context.Context, node, bucket string) bool {
	engine, err := h.dial(node, bucket)
	if err != nil {
		return false
	}
	defer func() { _ = engine.Close() }()
	if admits, err := engine.Admits(ctx); err != nil || !admits {
		return false
	}
	copies, _ := engine.VBucketStates(ctx) // no answer shows no active
	for _, info := range copies {
		if info.State == mcbp.VBucketActive {
			return true
		}
	}
	return false
}

// reach answers a [wire.ReachRequest]. A working replication saves the probe, as it does for the
// leader.
func (h *Host) reach(ctx context.Context, _ string, asked wire.Probe) (any, error) {
	if time.Since(h.pool.Heard()[asked.Node]) < replicationSilence {
		return wire.Probed{}, nil
	}
	return h.probe(ctx, "", wire.Probe{Node: asked.Node, Timeout: asked.Timeout})
}

// askToReach asks another node's agent to reach this node's engine within a timeout. It returns nil
// if that agent is down, can't tell, or refuses the question, as one with release 1.4 does.
//
// The connection isn't kept, because an agent accepts few, and the next leader needs some.
func (h *Host) askToReach(ctx context.Context, other wire.DirectoryNode, timeout time.Duration) *wire.Probed {
	if other.Agent == "" {
		return nil
	}
	client := transport.Client(other.Name, func(ctx context.Context) (net.Conn, error) {
		return transport.Dial(ctx, h.Endpoint(other.Name, other.Addr).Dial, other.Agent)
	}, transport.AsAgent(h.Peers))
	defer client.CloseIdleConnections()
	answer, _ := postReach(ctx, client, wire.Probe{Node: h.Node, Timeout: timeout}) // the other node's engine then decides
	return answer
}

func postReach(ctx context.Context, client *http.Client, question wire.Probe) (*wire.Probed, error) {
	body, err := json.Marshal(struct {
		Args wire.Probe `json:"args"`
	}{question})
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, transport.URL(wire.ReachRequest), bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer func() { _ = response.Body.Close() }()
	var answer struct {
		Value *wire.Probed `json:"value"`
	}
	if err := json.NewDecoder(io.LimitReader(response.Body, maxReachAnswer)).Decode(&answer); err != nil {
		return nil, err
	}
	return answer.Value, nil
}
