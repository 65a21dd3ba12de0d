package nodeagent

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// fenceFormat is the version of a [fenceRecord]'s file.
const fenceFormat = 1

// fenceRecord is what an agent knows about its fence. It is kept in a file, because the agent may
// restart while its node is cut off, or before a recovery. Treat its maps as immutable.
type fenceRecord struct {
	Format int `json:"format"`
	// Arm is the leader's latest order, and From is when its pause ends.
	Arm  wire.Arm  `json:"arm"`
	From time.Time `json:"from,omitzero"`
	// Fenced has the actives that the agent has stopped, by bucket.
	Fenced map[string]fencedCopies `json:"fenced,omitempty"`
	// Directory has the addresses of all engines, even while the fence is off: see [Host.follow].
	Directory []wire.DirectoryNode `json:"directory,omitempty"`
}

// fencedCopies are the stopped actives of one bucket. Load is the ID of its incarnation.
type fencedCopies struct {
	Load   string                       `json:"load,omitempty"`
	Copies map[uint16]workercmd.Stopped `json:"copies"`
	// Untouched means that Copies has all the stopped actives, and that the agent hasn't tried to
	// revive any. A revived copy may take writes, lose them in a crash, and be loaded as dead.
	//
	// The file may lag behind a revival. So it only has this flag while the agent isn't running.
	Untouched bool `json:"untouched,omitempty"`
}

// whileRunning returns the record as it is stored while the agent runs.
func (r fenceRecord) whileRunning() fenceRecord {
	r.Fenced = maps.Clone(r.Fenced)
	for bucket, copies := range r.Fenced {
		copies.Untouched = false
		r.Fenced[bucket] = copies
	}
	return r
}

// fenceFile holds a [fenceRecord], and writes it in the background, so that a full or hung disk
// can't keep the node from being fenced. Its methods may be called from any goroutine.
type fenceFile struct {
	// path is empty if the record is only kept in memory.
	path    string
	log     *slog.Logger
	changed chan struct{}

	mu     sync.Mutex
	record fenceRecord
}

var errFenceNewer = errors.New("the file was written by a newer release")

// openFenceFile reads the record. If that fails, the agent starts without one: the next leader
// arms the fence again, and its janitor repairs the vbuckets that have no active.
func openFenceFile(path string, log *slog.Logger) *fenceFile {
	f := &fenceFile{path: path, log: log, changed: make(chan struct{}, 1)}
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &f.record)
	}
	if f.record.Format > fenceFormat {
		err = errFenceNewer
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("fence_not_read", "path", path, "err", err)
		f.record = fenceRecord{}
	}
	f.record.Format = fenceFormat
	if latest := time.Now().Add(f.record.Arm.Pause); f.record.From.After(latest) { // the clock has been set back
		f.record.From = latest
	}
	return f
}

func (f *fenceFile) get() fenceRecord {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.record
}

func (f *fenceFile) edit(change func(*fenceRecord)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.record)
	select {
	case f.changed <- struct{}{}:
	default: // a write is due already
	}
}

// setFenced replaces the stopped actives of a bucket.
func (f *fenceFile) setFenced(bucket string, copies fencedCopies) {
	f.edit(func(r *fenceRecord) {
		fenced := map[string]fencedCopies{}
		maps.Copy(fenced, r.Fenced)
		if fenced[bucket] = copies; len(copies.Copies) == 0 {
			delete(fenced, bucket)
		}
		r.Fenced = fenced
	})
}

// rewriteInterval is the time between two attempts to write the file.
const rewriteInterval = 10 * time.Second

// keepWriting writes the record after each change, until ctx ends.
func (f *fenceFile) keepWriting(ctx context.Context) {
	if f.path == "" {
		return
	}
	var retry <-chan time.Time
	write := func(record fenceRecord) {
		text, err := json.Marshal(record)
		if err == nil {
			err = atomicfile.Replace(f.path, text, 0o600)
		}
		if err != nil && retry == nil {
			f.log.Warn("fence_not_recorded", "path", f.path, "err", err)
		}
		if retry = nil; err != nil {
			retry = time.After(rewriteInterval)
		}
	}
	if record := f.get(); len(record.Fenced) > 0 {
		write(record.whileRunning())
	}
	for {
		select {
		case <-f.changed:
		case <-retry:
		case <-ctx.Done():
			if len(f.changed) > 0 || len(f.get().Fenced) > 0 {
				write(f.get())
			}
			return
		}
		write(f.get().whileRunning())
	}
}
