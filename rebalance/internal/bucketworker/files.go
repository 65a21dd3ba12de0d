package bucketworker

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// The downloads type coordinates the moves in which an engine downloads a vbucket's file from
// another node, instead of receiving it over DCP. It enforces the rules that protect the engine,
// such as the limit on concurrent downloads. It asks the engine which downloads are running, so the
// rules also cover those that an earlier manager started.
type downloads struct {
	// conn is a separate connection for the requests that transfer vbucket files. If they hang, the
	// worker's main connection stays usable, and the move can fall back to DCP.
	conn engineconn.KV
	// The channel starting is a lock. A command takes it before it counts the running downloads,
	// and holds it until its own download has started.
	starting chan struct{}
	// ended is signalled when a download ends, and wakes the command that is waiting to start the
	// next one.
	ended chan struct{}

	mu sync.Mutex
	// stall measures for how long the running downloads have received nothing. It is reset when a
	// download starts.
	stall stall.Watch[uint64]
}

func newDownloads(conn engineconn.KV) *downloads {
	return &downloads{conn: conn, starting: make(chan struct{}, 1), ended: make(chan struct{}, 1)}
}

// stallTimeout is how long the running downloads may receive no data before a download that is
// queued behind them fails with [errStalled].
const stallTimeout = 10 * time.Second

var errStalled = errors.New("other downloads to the node make no progress; if that lasts, only a restart of the engine ends them")

// recordQueued detects that a download is stuck in the queue behind others that make no progress.
// Each time the download has to wait, call it with the engine's total of downloaded bytes. It
// returns errStalled if that total hasn't changed for stallTimeout.
func (d *downloads) recordQueued(received uint64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stall.Idle(received, time.Now()) >= stallTimeout {
		return errStalled
	}
	return nil
}

// Most downloads take milliseconds. The interval between two polls grows with the wait, from
// shortestPoll to longestPoll.
const (
	shortestPoll = 8 * time.Millisecond
	longestPoll  = 100 * time.Millisecond
)

// longPoll is how long a command waits for a download. If the download hasn't finished by then, the
// command answers with its current status.
func (w *worker) longPoll() time.Duration { return min(time.Second, w.Limits.Query/2) }

// withClient connects over conn, and calls f with the resulting client. It doesn't check whether
// the engine has restarted. As in [sendFenced], cancelling fence keeps f from starting, but doesn't
// interrupt it.
func (w *worker) withClient(
	ctx, fence context.Context, conn engineconn.KV, c workercmd.Command, f func(context.Context, *kv.Client) error,
) error {
	anyIncarnation := func(ctx context.Context) (engineconn.KV, error) { return engineconn.PinIncarnation(ctx, conn, "") }
	return sendFenced(ctx, fence, anyIncarnation, w.Limit(c), func(ctx context.Context, node engineconn.KV) error {
		engine, err := node.Client(ctx)
		if err != nil {
			return err
		}
		return f(ctx, engine)
	})
}

// onFiles calls [worker.withClient] with the separate connection that is reserved for commands
// about vbucket files.
func (w *worker) onFiles(ctx, fence context.Context, c workercmd.Command, f func(context.Context, *kv.Client) error) error {
	err := w.withClient(ctx, fence, w.nodes.files.conn, c, f)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w; if the engine serves documents, "+
			"its AuxIO threads may be deadlocked, and only a restart of the engine helps", err)
	}
	return err
}

var errStillDownloading = errors.New("an earlier download of the vbucket is still running")

// release makes the engine release its snapshot of a vbucket's files. It returns an error instead
// if the engine is still downloading that snapshot. Releasing it wouldn't stop the download, only
// hide it, and a second download would then write into the same file.
func release(ctx context.Context, engine *kv.Client, vb uint16) error {
	switch status, err := engine.SnapshotStatus(ctx, vb); {
	case err != nil || status == kv.SnapshotNone:
		return err
	case status == kv.SnapshotRunning:
		return errStillDownloading
	}
	return engine.ReleaseSnapshot(ctx, vb)
}

func (w *worker) releaseFiles(ctx, fence context.Context, r workercmd.ReleaseFiles) error {
	return w.onFiles(ctx, fence, r, func(ctx context.Context, engine *kv.Client) error {
		if err := release(ctx, engine, r.VB); err != nil || r.MaxBytes == 0 {
			return err
		}
		stats := map[string]uint64{}
		for _, group := range []string{"vbucket-details", "vbucket-seqno"} {
			err := engine.Stats(ctx, fmt.Sprint(group, " ", r.VB), func(key, value string) {
				_, name, _ := strings.Cut(key, ":")
				stats[name], _ = strconv.ParseUint(value, 10, 64) // errors are ignored, because most statistics aren't needed
			})
			if err != nil {
				return err
			}
		}
		return checkFile(stats, r.MaxBytes)
	})
}

// checkFile takes the statistics of an active copy. It returns an error that says why that copy's
// file must not be copied, or nil if the file may be copied.
func checkFile(stats map[string]uint64, maxBytes uint64) error {
	switch {
	case stats["db_file_size"] > maxBytes:
		return fmt.Errorf("the file has grown to more than %d MiB", maxBytes>>20)
	case stats["last_persisted_snap_end"] > stats["high_seqno"]:
		// This active was promoted from a replica in the middle of a snapshot, and has not been
		// written to since. A replica that was built by copying this file would have to roll back.
		return errors.New("the file ends in the middle of a DCP snapshot")
	}
	return nil
}

func (w *worker) downloadFiles(ctx, fence context.Context, r workercmd.DownloadFiles) (answer workercmd.Download, err error) {
	source, known := w.Endpoint(r.Producer)
	if !known {
		return answer, fmt.Errorf("%w %q", cluster.ErrUnknownNode, r.Producer)
	}
	err = w.onFiles(ctx, fence, r, func(ctx context.Context, engine *kv.Client) error {
		if state, err := engine.VBucketState(ctx, r.VB); err != nil {
			return err
		} else if state != mcbp.VBucketMissing {
			return errors.New("the node already has a copy of the vbucket")
		}
		if err := release(ctx, engine, r.VB); err != nil { // an old snapshot would be taken for the download
			return err
		}
		waiting, cancel := context.WithTimeout(fence, w.longPoll())
		defer cancel()
		started, err := w.nodes.files.start(ctx, waiting, engine, r.VB, source)
		answer.Status = kv.SnapshotRunning
		if !started && err == nil {
			answer.Status = workercmd.DownloadQueued
			if answer.Received, err = receivedBytes(ctx, engine); err == nil {
				err = w.nodes.files.recordQueued(answer.Received)
			}
		}
		return err
	})
	return answer, err
}

// start waits until the engine is below its limit of concurrent downloads, and then starts
// downloading a vbucket. The second context only limits the wait. If it ends first, start returns
// false without an error.
func (d *downloads) start(ctx, waiting context.Context, engine *kv.Client, vb uint16, source kv.Endpoint) (started bool, err error) {
	select {
	case d.starting <- struct{}{}:
		defer func() { <-d.starting }()
	case <-waiting.Done():
		return false, nil
	}
	limit, err := engineconn.DownloadLimit(ctx, engine)
	for err == nil {
		var running int
		if running, err = engineconn.RunningDownloads(ctx, engine); err != nil || waiting.Err() != nil {
			break
		}
		if running < limit {
			d.mu.Lock()
			d.stall = stall.Watch[uint64]{}
			d.mu.Unlock()
			return true, engine.DownloadSnapshot(ctx, vb, source)
		}
		select {
		case <-d.ended:
		case <-time.After(longestPoll):
		case <-waiting.Done():
		}
	}
	return false, err
}

func (w *worker) readDownload(ctx context.Context, vb uint16) (answer workercmd.Download, err error) {
	engine, err := w.nodes.files.conn.Client(ctx)
	if err != nil {
		return answer, err
	}
	for began := time.Now(); ; {
		if answer.Status, err = engine.SnapshotStatus(ctx, vb); err != nil {
			return answer, err
		}
		if answer.Status != kv.SnapshotRunning {
			break
		}
		if time.Since(began) >= w.longPoll() {
			answer.Received, err = receivedBytes(ctx, engine)
			return answer, err
		}
		if !timing.Sleep(ctx, min(max(time.Since(began)/8, shortestPoll), longestPoll)) {
			return answer, context.Cause(ctx)
		}
	}
	select {
	case w.nodes.files.ended <- struct{}{}:
	default:
	}
	all, err := engine.Snapshots(ctx)
	if all[vb].Encrypted {
		return workercmd.Download{Status: kv.SnapshotFailed, Reason: "the files are encrypted"}, err
	}
	answer.Bytes, answer.Reason = all[vb].Bytes, all[vb].Reason
	return answer, err
}

// receivedBytes returns the engine's count of downloaded bytes. It is too expensive for polling,
// because the engine sends all of its statistics.
func receivedBytes(ctx context.Context, engine *kv.Client) (bytes uint64, err error) {
	stats, err := stat.Read(ctx, engine, "", stat.BytesDownloaded)
	return stats.Uint(stat.BytesDownloaded), err
}

// loadGrace is how much longer [worker.loadFiles] waits for the engine after its command is
// cancelled. Closing the connection during the load would leave the vbucket stuck.
const loadGrace = 5 * time.Second

// loadFiles makes the engine load the vbucket files that it has downloaded from another node.
//
// It uses a dedicated connection, which can outlive the worker by [loadGrace]. If the connection
// closes during the load, engine 8.0 refuses to change the vbucket's state until it is restarted.
func (w *worker) loadFiles(ctx, fence context.Context, r workercmd.LoadFiles) error {
	conn, err := w.Dial(w.node, w.bucket)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // the load's outcome is known by then
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(fence, func() { time.AfterFunc(loadGrace, cancel) })()
	err = w.withClient(ctx, fence, conn, r, func(ctx context.Context, engine *kv.Client) error { return engine.LoadSnapshot(ctx, r.VB) })
	if err == nil {
		w.StateSet(w.bucket, w.node, workercmd.CopyState{VB: r.VB, State: mcbp.VBucketReplica})
	}
	return err
}
