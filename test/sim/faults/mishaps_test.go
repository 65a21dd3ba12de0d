package faults

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// These faults need the right moment, or a special disk.

// killInTakeover starts a rebalance, and kills a machine when it has taken over its first vbucket,
// before the map says so.
func (w *world) killInTakeover(m *machine) {
	began := make(chan struct{})
	hold := sync.OnceFunc(func() {
		for _, other := range w.machines {
			w.net.Stall("agent-"+m.name, other.addr(), other != m)
		}
		close(began)
	})
	defer w.manager.Events().Hear(func(e rebalance.Event) {
		if step, ok := e.(cluster.MoveStepped); ok && step.Step == cluster.StepTakeover && step.To == m.name {
			hold()
		}
	})()
	w.launch("rebalance", nil, false)
	select {
	case <-began:
	case <-time.After(time.Minute):
		require.Fail(w.t, "no takeover", "by %s", m.name)
	}
	elapse(time.Second) // the agent gets the request
	w.net.Stall(managerHost, m.agentAddr(), true)
	for _, other := range w.machines {
		w.net.Stall("agent-"+m.name, other.addr(), false)
	}
	elapse(time.Second)
	require.NotEmpty(w.t, w.unusable(), "no old active has handed over its vbucket")
	w.killAgent(m)
	w.net.Reset(managerHost, m.agentAddr()) // drops the agent's last answers
	w.killEngine(m)
	w.rewire()
	elapse(time.Second)
	require.False(w.t, slices.ContainsFunc(w.allVBuckets(), func(at vbucket) bool { return w.activeOf(at) == m.name }),
		"the move has gone too far")
}

// deafen makes an engine stop reading from the connections of its DCP consumers, or lets it
// continue.
func (w *world) deafen(m *machine, deaf bool) {
	m.consumersHang = deaf
	if engine, ok := m.engine.(*realEngine); ok {
		engine.deaf.Store(deaf)
	} else if deaf {
		var err error
		m.deaf, err = m.faults.Add(fault.Rule{Match: fault.Match{Role: fault.Consumer, Direction: fault.Received}, Do: fault.StopReading{}})
		require.NoError(w.t, err)
	} else if m.deaf != nil {
		m.deaf.Remove()
	}
}

// forward passes frames on to a real engine until either side fails.
func (e *realEngine) forward(server io.Writer, client io.Reader) {
	for consumer := false; ; {
		frame := make(mcbp.Frame, mcbp.HeaderLen)
		if _, err := io.ReadFull(client, frame); err != nil {
			return
		}
		frame = slices.Concat(frame, make([]byte, binary.BigEndian.Uint32(frame[8:])))
		if _, err := io.ReadFull(client, frame[mcbp.HeaderLen:]); err != nil {
			return
		}
		consumer = consumer || (frame.Opcode() == mcbp.OpDCPOpen && frame.Extras()[7]&1 == 0) // the lowest flag is for producers
		for consumer && e.deaf.Load() {
			elapse(10 * time.Millisecond)
		}
		if (e.withholds.Load() && isWithheld(frame)) || (isDamagedChange(frame) && e.losesChange.Swap(false)) {
			continue
		}
		if _, err := server.Write(frame); err != nil {
			return
		}
	}
}

// shrinkDisk restarts a real engine on a file system that [world.failDisk] can fill.
// That needs root.
func (w *world) shrinkDisk(m *machine) {
	if *program == "" {
		return
	}
	w.stopEngine(m)
	w.saveFiles(m)
	data := filepath.Join(m.dir, "data")
	output, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", data).CombinedOutput()
	require.NoError(w.t, err, "%s", output)
	w.t.Cleanup(func() { assert.NoError(w.t, exec.Command("umount", "--lazy", data).Run()) })
	require.NoError(w.t, os.CopyFS(data, os.DirFS(m.saved)))
	m.ballast = filepath.Join(data, "ballast")
	w.startEngine(m)
}

// failDisk fills the disk of a machine.
func (w *world) failDisk(m *machine) {
	m.diskFails = true
	m.followStall()
	w.ledger.recordFailure(m.name, time.Now())
	if *program == "" {
		var err error
		m.badDisk, err = m.faults.Add(fault.Rule{Do: fault.FullDisk{}})
		require.NoError(w.t, err)
		return
	}
	require.NotEmpty(w.t, m.ballast, "a real engine needs the step small-disk first")
	require.ErrorIs(w.t, os.WriteFile(m.ballast, make([]byte, 64<<20), 0o600), syscall.ENOSPC)
}

// healDisk does nothing unless the disk is full.
func (w *world) healDisk(m *machine) {
	m.diskFails = false
	m.followStall()
	if m.badDisk != nil {
		m.badDisk.Remove()
	}
	if m.ballast != "" {
		if err := os.Remove(m.ballast); !errors.Is(err, os.ErrNotExist) {
			require.NoError(w.t, err)
		}
	}
}

// possibleLosses counts the vbuckets for which the status warns of one.
func (w *world) possibleLosses() string {
	count := 0
	for _, b := range w.status().Buckets {
		for _, loss := range b.Losses {
			count += len(loss.VBuckets)
		}
	}
	return fmt.Sprint("vbuckets with a possible loss: ", count)
}
