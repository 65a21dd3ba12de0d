package workload

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// statsTimeout is how long a node may take to describe its copies.
const statsTimeout = 10 * time.Second

// Node is a node's name and address.
type Node struct{ Name, Addr string }

// Mismatch is a copy that doesn't match the map.
type Mismatch struct {
	VB uint16
	// Active and Replica are node names. If the mismatch is in the active copy itself, both are the
	// active's node.
	Active, Replica string
	// Why describes the mismatch.
	Why string
}

func (m Mismatch) String() string {
	if m.Active == m.Replica {
		return fmt.Sprintf("vb %d, active %s: %s", m.VB, m.Active, m.Why)
	}
	return fmt.Sprintf("vb %d, replica %s of active %s: %s", m.VB, m.Replica, m.Active, m.Why)
}

// VerifyReplicas compares every replica with its active: state, high seqno, and a digest of the
// documents. chains has the node names by vbucket, the active first, "" for undefined. Replicas may
// still be catching up, so differences are checked again until they are gone or ctx ends; those
// left are returned. Writers must have stopped. An error means that ctx ended before everything was
// compared.
func VerifyReplicas(ctx context.Context, nodes []Node, credentials kv.Credentials, bucket string, chains [][]string) ([]Mismatch, error) {
	clients := make(map[string]*kv.Client)
	defer func() {
		for _, client := range clients {
			_ = client.Close() // never fails
		}
	}()
	for _, node := range nodes {
		client, err := kv.Connect(ctx, kv.Endpoint{Node: node.Name, Addr: node.Addr, Credentials: credentials}, bucket)
		if err != nil {
			return nil, fmt.Errorf("compare replicas: %w", err)
		}
		clients[node.Name] = client
	}

	// Don't cancel a round of comparisons when ctx ends. The round that is running at the deadline
	// must finish, so that its result can be returned.
	var backoff timing.Backoff
	open := pairs(chains)
	for {
		mismatches, still, err := compareAll(context.WithoutCancel(ctx), clients, open)
		if err != nil {
			return nil, fmt.Errorf("compare replicas: %w", err)
		}
		if len(mismatches) == 0 || ctx.Err() != nil {
			return mismatches, nil
		}
		open = still
		backoff.Wait(ctx)
	}
}

// pair names two nodes whose copies of a vbucket are to be compared. There is also a pair with the
// active's node in both fields, which only checks the state of the active copy.
type pair struct {
	vb              uint16
	active, replica string
}

func pairs(chains [][]string) []pair {
	var all []pair
	for vb, chain := range chains {
		for _, member := range chain {
			if chain[0] != "" && member != "" {
				all = append(all, pair{uint16(vb), chain[0], member})
			}
		}
	}
	return all
}

// compareConcurrency is how many pairs are compared at once.
const compareConcurrency = 32

// compareAll compares all pairs once and returns those that differ. The time limit applies to each
// request rather than to the whole comparison, which takes a while if the nodes have millions of
// documents.
func compareAll(ctx context.Context, clients map[string]*kv.Client, all []pair) (differ []Mismatch, still []pair, err error) {
	states := make(map[string]map[uint16]kv.VBucketInfo)
	for name, client := range clients {
		if states[name], err = statesOf(ctx, client); err != nil {
			return nil, nil, fmt.Errorf("node %s: %w", name, err)
		}
	}
	reasons := make([]string, len(all))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(compareConcurrency)
	for i, p := range all {
		want := mcbp.VBucketReplica
		if p.replica == p.active {
			want = mcbp.VBucketActive
		}
		if state := states[p.replica][p.vb].State; state != want {
			reasons[i] = fmt.Sprintf("is %v, must be %v", state, want)
			continue
		}
		if p.replica == p.active {
			continue
		}
		group.Go(func() (err error) {
			reasons[i], err = compare(ctx, clients, p)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, nil, err
	}
	for i, why := range reasons {
		if why != "" {
			differ = append(differ, Mismatch{VB: all[i].vb, Active: all[i].active, Replica: all[i].replica, Why: why})
			still = append(still, all[i])
		}
	}
	return differ, still, nil
}

func statesOf(ctx context.Context, client *kv.Client) (map[uint16]kv.VBucketInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	return client.VBuckets(ctx)
}

// compare describes how a replica differs from its active. It returns "" if they are equal.
func compare(ctx context.Context, clients map[string]*kv.Client, p pair) (string, error) {
	active, err := digestOf(ctx, clients[p.active], p.vb)
	if err != nil {
		return "", fmt.Errorf("node %s: %w", p.active, err)
	}
	replica, err := digestOf(ctx, clients[p.replica], p.vb)
	if err != nil {
		return "", fmt.Errorf("node %s: %w", p.replica, err)
	}
	switch {
	case active.seqno != replica.seqno:
		return fmt.Sprintf("high seqno %d, the active has %d", replica.seqno, active.seqno), nil
	case active.digest != replica.digest:
		return fmt.Sprintf("high seqno %d with digest %s, the active has %s", replica.seqno, replica.digest, active.digest), nil
	}
	return "", nil
}

// digest is a node's digest of all documents of one vbucket.
type digest struct {
	seqno  uint64
	digest string
}

// digestOf reads the stat group vbucket-digest, an extension of the embedded node.
func digestOf(ctx context.Context, client *kv.Client, vb uint16) (digest, error) {
	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	var d digest
	var bad error
	seen := 0
	err := client.Stats(ctx, fmt.Sprintf("vbucket-digest %d", vb), func(key, value string) {
		switch _, field, _ := strings.Cut(key, ":"); field {
		case "high_seqno":
			d.seqno, bad = strconv.ParseUint(value, 10, 64)
			seen++
		case "digest":
			d.digest = value
			seen++
		}
	})
	switch {
	case err != nil || bad != nil:
		return d, fmt.Errorf("digest of vb %d: %w", vb, cmp.Or(err, bad))
	case seen != 2:
		return d, fmt.Errorf("digest of vb %d: incomplete answer", vb)
	}
	return d, nil
}
