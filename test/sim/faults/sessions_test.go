package faults

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

// An engine that admits no clients still lets them touch and delete documents, and expires a
// document when it is read. Each of these takes a seqno. The clients in this file make such changes
// to sessions, which the ledger doesn't follow, and delete other documents durably.

const (
	// lasting is a session that is only touched, so that every touch finds it. brief is one that
	// expires or is deleted.
	lasting, brief = "lasting", "brief"
	// rushFor is how long clients keep trying an engine that has just started, and
	// rushInterval how often.
	rushFor, rushInterval = time.Second, 10 * time.Millisecond
)

// keepSessions works until ctx ends.
func (w *world) keepSessions(ctx context.Context, rng *rand.Rand) {
	var rushing sync.WaitGroup
	defer rushing.Wait()
	c, all := w.newClient(), w.allVBuckets()
	defer c.close()
	for _, at := range all {
		_ = c.setSession(at, lasting, 0) // otherwise the first touch makes it
	}
	rushing.Go(func() {
		for {
			select {
			case node := <-w.restarts:
				if !w.quiet.Load() {
					rushing.Go(func() { w.rush(ctx, node) })
				}
			case <-ctx.Done():
				return
			}
		}
	})
	ticker := time.NewTicker(writeInterval)
	defer ticker.Stop()
	for ; ctx.Err() == nil; <-ticker.C {
		if w.isLull() {
			continue
		}
		switch at := all[rng.IntN(len(all))]; rng.IntN(6) { // a failed request gives no guarantee
		case 0:
			_ = c.touch(at)
		case 1, 2:
			_ = c.setSession(at, brief, uint32(1+rng.IntN(10)))
		case 3:
			_ = c.get(at, brief)
		case 4:
			_, _ = c.do(at, &mcbp.Packet{Opcode: mcbp.OpDelete, VBucket: at.vb, Key: []byte(brief)})
		case 5:
			_ = c.deleteDurably(at)
		}
	}
}

// rush simulates the requests that SDKs have queued for a node. They arrive as soon as its engine
// has the bucket, and may take a vbucket past the seqno that its replicas have.
func (w *world) rush(ctx context.Context, node string) {
	const touches = 20
	c := w.newClient()
	defer c.close()
	c.only = node
	waiting := slices.DeleteFunc(w.allVBuckets(), func(at vbucket) bool { return w.activeOf(at) != node })
	ticker := time.NewTicker(rushInterval)
	defer ticker.Stop()
	for end := time.Now().Add(rushFor); len(waiting) > 0 && ctx.Err() == nil && time.Now().Before(end); <-ticker.C {
		waiting = slices.DeleteFunc(waiting, func(at vbucket) bool {
			for range touches {
				if c.touch(at) != nil {
					return false
				}
			}
			_ = c.get(at, brief) // it may have expired, or be gone
			return true
		})
	}
}

func (c *client) setSession(at vbucket, key string, expiry uint32) error {
	extras := binary.BigEndian.AppendUint32(make([]byte, 4), expiry)
	_, err := c.do(at, &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: at.vb, Extras: extras, Key: []byte(key), Value: []byte("value")})
	return err
}

// touch gives the lasting session a new expiry each time, because a touch that changes nothing
// takes no seqno.
func (c *client) touch(at vbucket) error {
	const day = 24 * 60 * 60
	expiry := binary.BigEndian.AppendUint32(nil, day+c.touches.Add(1))
	_, err := c.do(at, &mcbp.Packet{Opcode: mcbp.OpTouch, VBucket: at.vb, Extras: expiry, Key: []byte(lasting)})
	if errors.Is(err, mcbp.StatusKeyNotFound) {
		return c.setSession(at, lasting, 0)
	}
	return err
}

// deleteDurably writes a new document and deletes it. The ledger then requires that it
// stays deleted.
func (c *client) deleteDurably(at vbucket) error {
	id := documentID{key: c.ledger.newKey()}
	if _, err := c.change(at, id, document{presence: live, value: "value"}, 0); err != nil {
		return err
	}
	v, err := c.change(at, id, document{presence: tombstone}, mcbp.DurabilityMajority)
	if err == nil {
		c.ledger.recordAck(at, v.ack)
	}
	return err
}

// reads are the requests with which managers and agents learn about an engine's copies.
var reads = map[string]mcbp.Opcode{"stats": mcbp.OpStat, "seqnos": mcbp.OpGetAllVBSeqnos, "failover-log": mcbp.OpGetFailoverLog}

// failRead makes an engine refuse one read of a kind, after it has answered some.
func (w *world) failRead(kind, after string, m *machine) {
	needs.That(w.t, *program == "", "embedded nodes")
	answered, err := strconv.Atoi(after)
	require.NoError(w.t, err)
	require.Contains(w.t, reads, kind)
	_, err = m.faults.Add(fault.Rule{
		Match: fault.Match{Role: fault.Client, Direction: fault.Received, Opcodes: []mcbp.Opcode{reads[kind]}},
		After: answered, Times: 1, Do: fault.Answer{Status: mcbp.StatusTemporaryFailure},
	})
	require.NoError(w.t, err)
}

// withFailingReads lets a read fail after about every other step of a story.
func withFailingReads(rng *rand.Rand, s shape, story []string) (longer []string) {
	for _, line := range story {
		if rng.IntN(2) == 0 {
			kind := []string{"stats", "stats", "seqnos", "failover-log"}[rng.IntN(4)]
			longer = append(longer, fmt.Sprintf("fail-read %s %d n%d", kind, rng.IntN(1<<rng.IntN(6)), rng.IntN(s.nodes)))
		}
		longer = append(longer, line)
	}
	return longer
}

// After one crash, every vbucket serves again without a command, and with all durable writes.
func TestOneCrashCostsNothing(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	for i := range uint64(max(4, *sims)) {
		seed := seeds.First() + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 0))
			s := shape{nodes: 3, replicas: 1 + rng.IntN(2), agents: rng.IntN(2) == 0, sessions: true}
			story := []string{"kill n1", "wait " + []string{"1ms", "1s", "4s"}[rng.IntN(3)], "start n1"}
			if seed%2 == 0 {
				story = []string{"stop n1", "save n1", "start n1", "wait 6s", "kill n1", "restore n1", "start n1"}
			}
			if seed%4 >= 2 {
				story = append(withFailingReads(rng, s, story[:len(story)-1]), "fail-read failover-log 0 n1", "start n1")
			}
			story = append(story, "wait 15s", "usable", "losses", "status")
			assert.Equal(t, []string{"usable: true", "vbuckets with a possible loss: 0", "status: fine"},
				simulate(t, s, seed, story, new(counts)), "%+v: %q", s, story)
		})
	}
}
