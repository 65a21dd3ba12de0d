package faults

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// These stories damage one copy, wait until the manager knows, and then go on. No voluntary step
// may lose the document after that. A crash or a hard failover may, if the status says so.

const damagedKey = "damaged"

// damage is the state of such a story.
type damage struct {
	at vbucket
	// unreadable is the node whose copy can't be read, or "".
	unreadable string
	// isForced means that a step may have left the manager no choice of copies.
	isForced bool
}

func isDamagedChange(f mcbp.Frame) bool {
	return f.Opcode() == mcbp.OpDCPMutation && bytes.HasSuffix(f.Key(), []byte(damagedKey))
}

// damageCopy carries out the step "damage KIND SLOT NODE". It damages the copy in a slot of the
// first chain that NODE is the active of, or of the very first if NODE is "any". KIND is "lost" or
// "unreadable".
func (w *world) damageCopy(kind, slot, active string) {
	all := w.allVBuckets()
	at := all[slices.IndexFunc(all, func(at vbucket) bool { return active == "any" || w.activeOf(at) == active })]
	position, err := strconv.Atoi(slot)
	require.NoError(w.t, err)
	m := w.machines[w.chainOf(at)[position]]
	w.damaged = &damage{at: at}
	if kind == "unreadable" {
		w.damaged.unreadable = m.name
	}
	w.await("working replicas", time.Second, func() bool { return healthy(w.status()) })

	daemon, isReal := m.engine.(*realEngine)
	if kind == "lost" && isReal {
		daemon.losesChange.Store(true)
	} else if kind == "lost" {
		change := fault.Match{Direction: fault.Received, Where: isDamagedChange}
		_, err := m.faults.Add(fault.Rule{Match: change, Times: 1, Do: fault.Drop{}})
		require.NoError(w.t, err)
	}
	c := w.newClient()
	defer c.close()
	c.timeout = clientTimeout
	marker := fmt.Sprintf("%016x", w.rng.Uint64())
	d := document{presence: live, value: `{"marker":"` + marker + `"}`, datatype: mcbp.DatatypeJSON}
	c.collections = true
	v, err := c.change(at, documentID{key: damagedKey}, d, 0)
	require.NoError(w.t, err)
	w.ledger.recordAck(at, v.ack)
	// This hides the gap. It is durable because a warm-up reads the changes since the last durable
	// write, and may not get past a damaged one.
	require.NoError(w.t, c.write(at, mcbp.DurabilityMajority))
	elapse(lastMoments + time.Second)
	if kind == "unreadable" && isReal {
		w.flipBit(m, at, marker)
	} else if kind == "unreadable" {
		clustertest.MakeUnreadable(w.t, m.faults, m.name, damagedKey, false)
	}
	w.awaitFinding()
}

func (w *world) awaitFinding() {
	w.await("the finding", time.Second, func() bool {
		_, isFound := w.finding(statusOf(w.status(), w.damaged.at.bucket))
		return isFound
	})
}

// flipBit damages a value in a real engine's file. The restart takes the value out of memory.
func (w *world) flipBit(m *machine, at vbucket, marker string) {
	w.step("stop " + m.name)
	files, err := filepath.Glob(filepath.Join(m.dir, "data", at.bucket, fmt.Sprint(at.vb, ".couch.*")))
	require.NoError(w.t, err)
	require.Len(w.t, files, 1)
	data, err := os.ReadFile(files[0])
	require.NoError(w.t, err)
	offset := max(bytes.LastIndex(data, []byte(marker[:8])), bytes.LastIndex(data, []byte(marker[8:]))) // a block may end in one half
	require.Positive(w.t, offset)
	data[offset] ^= 1
	require.NoError(w.t, os.WriteFile(files[0], data, 0o600))
	w.step("start " + m.name)
}

// finding returns the choice that the status advises for the damaged vbucket. Its node may be
// empty.
func (w *world) finding(b rebalance.BucketStatus) (choice rebalance.CopyChoice, isFound bool) {
	if w.damaged == nil || b.Name != w.damaged.at.bucket || b.Comparison == nil {
		return choice, false
	}
	choice = rebalance.CopyChoice{VBuckets: []uint16{w.damaged.at.vb}, Confirm: true}
	for _, d := range b.Comparison.Differences {
		choice.Node, choice.AllowLoss, isFound = d.Keep, d.Outside != "", true
	}
	for _, u := range b.Comparison.Unreadable {
		choice.Node, choice.AllowLoss, isFound = u.Keep, u.Keep == "", true
	}
	return choice, isFound
}

func (w *world) isDamaged(bucket string, vb uint16) bool {
	return w.damaged != nil && w.damaged.at == vbucket{bucket, vb}
}

// checkDamage judges each status. A finding only counts as a warning of a loss once it was forced.
func (w *world) checkDamage(b rebalance.BucketStatus) {
	for _, u := range b.Comparison.Unreadable {
		if !w.isDamaged(b.Name, u.VB) {
			w.accusef("the background comparison of %s reports %+v", b.Name, u)
		}
	}
	switch choice, isFound := w.finding(b); {
	case w.damaged == nil:
	case w.damaged.isForced && isFound:
		w.ledger.recordWarningForAll(b.Name, w.damaged.at.vb)
	case len(w.stores) > 1:
		// An older store can't prove that later stops were clean, and may have a finding that was
		// dealt with since. So it may warn without cause, and only the ledger can tell.
	case !w.damaged.isForced && (choice.AllowLoss || len(b.Losses) > 0):
		w.accusef("voluntary steps have given up the right copy: %+v, %v", *b.Comparison, b.Losses)
	}
}

// keepCopy follows the advice about the damaged vbucket, and reports whether there was any. If the
// manager can't tell which copy is right, it chooses one that has the document.
func (w *world) keepCopy() bool {
	if w.damaged == nil {
		return w.giveUpCopies()
	}
	at := w.damaged.at
	choice, isFound := w.finding(statusOf(w.status(), at.bucket))
	if !isFound {
		return false
	}
	for _, node := range w.chainOf(at).Members() {
		read, err := w.readNode(node, at.bucket, choice.VBuckets)
		if err == nil && read[at.vb][documentID{key: damagedKey}].presence == live {
			choice.Node = cmp.Or(choice.Node, node)
		}
	}
	choice.Node = cmp.Or(choice.Node, w.activeOf(at))
	if choice.AllowLoss && !w.ledger.isLossless { // the operator agrees that the document is deleted if it is unreadable
		deleted := version{presence: tombstone, sent: time.Now(), ack: write{at: time.Now()}, ambiguous: true}
		w.ledger.recordVersion(at, documentID{key: damagedKey}, deleted)
	}
	w.choose(at.bucket, choice)
	return true
}

// giveUpCopies follows the advice about copies that have left their chains with other expiries,
// after a maximum TTL was raised. No comparison can end such a finding.
func (w *world) giveUpCopies() (found bool) {
	for _, b := range w.status().Buckets {
		if b.Comparison == nil {
			continue
		}
		for _, d := range b.Comparison.Differences {
			if d.Outside != "" {
				node := w.activeOf(vbucket{b.Name, d.VB})
				w.choose(b.Name, rebalance.CopyChoice{Node: node, VBuckets: []uint16{d.VB}, Confirm: true, AllowLoss: true})
				return true
			}
		}
	}
	return false
}

func (w *world) choose(bucket string, choice rebalance.CopyChoice) {
	w.intervened = true
	if choice.AllowLoss { // the status then reports the loss that the operator has accepted
		w.cleanSince = time.Time{}
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), commandTimeout)
	defer cancel()
	run, err := w.manager.KeepCopy(ctx, bucket, choice)
	if err == nil {
		report, failed := run.Wait(ctx)
		require.NoError(w.t, failed)
		err = report.Err
	}
	w.outcome(fmt.Sprintf("keep-copy (with a loss: %v)", choice.AllowLoss), err)
}

func TestRandomDamage(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	tellRandom(t, randomDamage)
}

func randomDamage(rng *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: 3 + rng.IntN(2), replicas: 1 + rng.IntN(2), agents: true, verifies: true, declared: []string{firstBucket}}
	names := []string{"n0", "n1", "n2", "n3"}[:s.nodes]
	add := func(node, steps string) {
		others := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == node })
		story = append(story, strings.Split(strings.NewReplacer("REST", strings.Join(others, " "), "N", node).Replace(steps), ", ")...)
	}
	active := oneOf(rng, names...)
	add(active, "damage "+oneOf(rng, "lost 1", fmt.Sprint("lost ", s.replicas), "unreadable 0", "unreadable 1")+" N")
	add("", "auto after_s=5 rebuild_after_s=1 add_back_after_s=3 hand_over=true")
	steps := []string{
		"shut-down N, wait 2s, boot N, wait 15s", "shut-down N, boot N, wait 15s",
		"graceful N, shearpin add-back N, shearpin rebalance", "graceful N, shearpin rebalance, shearpin add-back N",
		"empty N", "empty N, shearpin rebalance", "stop-manager, start-manager, wait 3s",
	}
	if rng.IntN(2) == 0 {
		steps = append(steps, "forced, kill N, start N, wait 15s", "forced, kill N, wait 15s, start N, wait 15s",
			"forced, kill N, wipe N, start N, wait 15s", "forced, shearpin failover N, shearpin add-back N, shearpin rebalance")
	}
	for range 2 + rng.IntN(3) {
		add(oneOf(rng, active, oneOf(rng, names...)), oneOf(rng, steps...))
	}
	if s.nodes > s.replicas+1 && rng.IntN(3) == 0 {
		add(oneOf(rng, names...), "want REST, wait 20s")
	}
	return s, story, false
}
