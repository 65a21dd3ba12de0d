package move

import (
	"cmp"
	"fmt"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// The "files" step copies the old active's file to the nodes that get new copies. The old active's
// node is called the source, and those nodes are the targets. The source offers its file as a file
// snapshot, which takes disk space until it is released.
//
//  1. The source releases any old snapshot of the vbucket.
//  2. Each target downloads a fresh snapshot, loads it as a replica, and releases its download.
//  3. The source releases the snapshot once all targets are done, because they share it.
//
// No error in this step fails the move. The later steps treat all copies alike: they create the
// missing copies, and stream whatever data the copies lack. The janitor releases any leftover
// snapshots.

// MaxFileBytes limits the size of a vbucket's data file for copying it to another node. Larger
// vbuckets are streamed over DCP instead, for two reasons. An engine can't persist a vbucket's
// changes while it computes the checksum of its file, and an engine never finishes downloading a
// file of more than 2 GiB.
const MaxFileBytes = 512 << 20

// download is the progress of one node that is downloading the vbucket's data file.
type download struct {
	// received is the node's count of downloaded bytes, from its last answer. It only serves as a
	// sign of progress. bytes is the size of the files, once they have arrived.
	received, bytes uint64
	// reported means that the [Copied] effect for this target has been returned.
	reported bool
}

// beginFiles starts the step "files", in which new copies download the active's data file. It
// returns the step's first command, or nil if no node is to download the file.
func (m *Machine) beginFiles() []Effect {
	if len(m.plan.Files) == 0 {
		return nil
	}
	m.downloads = map[string]*download{}
	for _, node := range m.plan.Files {
		m.downloads[node] = &download{}
	}
	return []Effect{m.ask(m.plan.From, workercmd.ReleaseFiles{Token: m.token, VB: m.plan.VB, MaxBytes: MaxFileBytes})}
}

// handleFilesAnswer handles a node's reply during the step "files", in which new copies download
// the active's data file.
func (m *Machine) handleFilesAnswer(r request, value any, err error) (effects []Effect) {
	if r.node != m.plan.From {
		effects = m.targetAnswered(r, value, err)
		if len(m.waits.open) == 0 {
			effects = append(effects, m.watchdog(), m.release(m.plan.From))
		}
		return effects
	}
	switch {
	case m.downloads[m.plan.Files[0]].reported: // the targets are done, so this is the source's last release
		return m.advance()
	case err != nil:
		return m.skipFiles(fmt.Sprintf("%s: %v", r.node, err))
	}
	effects = []Effect{m.watchdog()}
	for _, node := range m.plan.Files {
		effects = append(effects, m.ask(node, workercmd.DownloadFiles{Token: m.token, VB: m.plan.VB, Producer: m.plan.From}))
	}
	return effects
}

// targetAnswered handles a reply from a node that is downloading the vbucket's data file. The
// result includes the next command to send to that node, if any.
func (m *Machine) targetAnswered(r request, value any, err error) []Effect {
	d := m.downloads[r.node]
	done := func(why string) []Effect { return []Effect{m.copyResult(r.node, why), m.watchdog(), m.release(r.node)} }
	switch _, loaded := r.command.(workercmd.LoadFiles); {
	case d.reported:
		return nil
	case err != nil:
		return done(fmt.Sprintf("%s: %v", r.node, err))
	case loaded:
		return done("")
	}
	var effects []Effect
	answer, _ := value.(workercmd.Download)
	if answer.Received > d.received {
		d.received = answer.Received
		effects = []Effect{Downloading{}, m.watchdog()}
	}
	switch answer.Status {
	case workercmd.DownloadQueued:
		return append(effects, m.ask(r.node, r.command))
	case kv.SnapshotRunning:
		return append(effects, m.ask(r.node, workercmd.ReadDownload{VB: m.plan.VB}))
	case kv.SnapshotAvailable:
		d.bytes = answer.Bytes
		return []Effect{m.watchdog(), m.ask(r.node, workercmd.LoadFiles{Token: m.token, VB: m.plan.VB})}
	}
	return done(fmt.Sprintf("%s: the download has failed: %s",
		r.node, cmp.Or(answer.Reason, fmt.Sprintf("its status is %q", answer.Status))))
}

func (m *Machine) release(node string) Effect {
	return m.ask(node, workercmd.ReleaseFiles{Token: m.token, VB: m.plan.VB})
}

// copyResult reports the outcome for a target. The argument why is the reason for a failure, or
// empty if the target has loaded the files.
func (m *Machine) copyResult(node, why string) Effect {
	d := m.downloads[node]
	d.reported = true
	if why != "" {
		return Copied{Node: node, Failure: why}
	}
	return Copied{Node: node, Bytes: d.bytes}
}

// skipFiles gives up on copying files, and goes on to the move's next step. The nodes that haven't
// loaded the files get their documents by DCP instead. The argument why is reported as the reason.
func (m *Machine) skipFiles(why string) (effects []Effect) {
	for _, node := range m.plan.Files {
		if !m.downloads[node].reported {
			effects = append(effects, m.copyResult(node, why))
		}
	}
	return append(effects, m.advance()...)
}
