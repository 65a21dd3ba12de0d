package kvnode

import (
	"crypto/rand"
	"crypto/sha512"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/disk"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file manages a bucket's file snapshots. A file snapshot holds the persisted data of one
// vbucket, and is unrelated to DCP snapshots. The node creates such files, serves them to other
// nodes, and builds new vbucket copies from downloaded ones.
//
// The node is as strict as engine 8.0, so that a manager that breaks one of the engine's rules
// fails in tests. It never deletes a snapshot until it is told to release it. While a vbucket has a
// snapshot, however old, the node reuses it instead of creating or downloading a new one.

// auxThreads is the size of the node's simulated pool of auxiliary I/O (AuxIO) threads. It is the
// smallest size that a real engine uses by default. A download occupies a thread until it ends, and
// serving or releasing a snapshot needs one briefly.
const auxThreads = 2

// snapshots holds the in-memory state of a bucket's file snapshots. The snapshots themselves are on
// disk, in the bucket's snapshot folder. Each consists of a data file and a JSON manifest that
// describes it.
type snapshots struct {
	// read is the total number of snapshot bytes that the bucket has downloaded from other nodes.
	read atomic.Uint64

	// mu guards the fields below. It is also held while files are added to or removed from the
	// bucket's snapshot folder.
	mu sync.Mutex
	// downloads holds the result of each download that was requested and not yet released. The
	// result is errRunning until the download ends.
	downloads map[uint16]*error
	// writing counts, for each vbucket, the downloads that are currently writing its snapshot file.
	// There can be several, because RELEASE_SNAPSHOT doesn't stop a running download. While the
	// count is above 0, the node acts as if the vbucket had no snapshot.
	writing map[uint16]int
}

// snapshotManifest is the answer to PREPARE_SNAPSHOT.
type snapshotManifest struct {
	UUID  string         `json:"uuid"`
	VB    uint16         `json:"vbid"`
	Keys  []snapshotFile `json:"deks"`
	Files []snapshotFile `json:"files"`
}

type snapshotFile struct {
	ID     int    `json:"id"`
	Path   string `json:"path"`
	Size   int64  `json:"size,string"`
	SHA512 string `json:"sha512"`
}

// fragment is the value of GET_FILE_FRAGMENT.
type fragment struct {
	ID     int   `json:"id"`
	Offset int64 `json:"offset,string"`
	Length int64 `json:"length,string"`
}

// maxFragment is the maximum number of bytes of a file in one answer.
const maxFragment = 4 << 20

// snapshotFile returns the path of the data file of vb's snapshot. The number at the end of the
// name is the version of the file format.
func (b *bucket) snapshotFile(vb uint16) string {
	return filepath.Join(b.node.disk.Snapshots(b.name), fmt.Sprint(vb, ".kvnode.1"))
}

func (b *bucket) manifestFile(vb uint16) string { return b.snapshotFile(vb) + ".json" }

// snapshot returns the manifest of a vbucket's snapshot, if there is one. The caller holds
// snapshots.mu.
func (b *bucket) snapshot(vb uint16) (m snapshotManifest, ok bool) {
	text, err := os.ReadFile(b.manifestFile(vb))
	return m, err == nil && b.snapshots.writing[vb] == 0 && json.Unmarshal(text, &m) == nil && len(m.Files) == 1
}

// storedSnapshots returns the vbuckets for which the bucket's snapshot folder contains a snapshot
// manifest.
func (b *bucket) storedSnapshots() (vbs []uint16) {
	entries, _ := os.ReadDir(b.node.disk.Snapshots(b.name)) // without the folder there are none
	for _, entry := range entries {
		var vb uint16
		if _, err := fmt.Sscanf(entry.Name(), "%d.kvnode.1.json", &vb); err == nil {
			vbs = append(vbs, vb)
		}
	}
	return vbs
}

// beginSnapshot writes a snapshot's manifest, and then creates and returns its empty data file.
// This order ensures that an interruption never leaves a data file without a manifest.
func (b *bucket) beginSnapshot(m snapshotManifest) (*os.File, error) {
	if err := os.MkdirAll(b.node.disk.Snapshots(b.name), 0o700); err != nil {
		return nil, err
	}
	if err := os.WriteFile(b.manifestFile(m.VB), mustMarshal(m), 0o600); err != nil {
		return nil, err
	}
	return os.OpenFile(b.snapshotFile(m.VB), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
}

func (b *bucket) removeSnapshot(vb uint16) error {
	return errors.Join(os.RemoveAll(b.snapshotFile(vb)), os.RemoveAll(b.manifestFile(vb)))
}

// onSnapshots wraps the handler of a command on file snapshots with the checks that all such
// commands share. If aux is set, the command also waits for one of the node's simulated auxiliary
// I/O threads, and occupies it while it runs.
func onSnapshots(aux bool, handle func(*conn, *bucket, mcbp.Frame) *mcbp.Packet) func(*conn, *bucket, mcbp.Frame) *mcbp.Packet {
	return func(c *conn, b *bucket, f mcbp.Frame) *mcbp.Packet {
		switch {
		case c.node.opts.Version == Version72:
			return c.answer(f, mcbp.StatusUnknownCommand)
		case b.flusher == nil || c.end() != nil:
			return c.answer(f, mcbp.StatusNotSupported)
		case int(f.VBucket()) >= len(b.vbs):
			return c.answer(f, mcbp.StatusNotMyVBucket)
		case aux:
			c.flush()
			select {
			case c.node.aux <- struct{}{}:
				defer func() { <-c.node.aux }()
			case <-c.done:
				return nil
			}
		}
		return handle(c, b, f)
	}
}

// prepareSnapshot answers PREPARE_SNAPSHOT with the manifest of the vbucket's file snapshot, which
// it creates unless one exists. A snapshot contains only persisted data, not the writes that are
// still only in memory.
func (c *conn) prepareSnapshot(b *bucket, f mcbp.Frame) *mcbp.Packet {
	v := b.vb(f.VBucket())
	if v == nil || v.stats().state != mcbp.VBucketActive {
		return c.answer(f, mcbp.StatusNotMyVBucket)
	}
	if v.stats().persisted == 0 { // the disk may have nothing of this copy yet, or an earlier copy
		if status, alive := c.awaitDisk(b.flusher.barrier()); !alive {
			return nil
		} else if status != mcbp.StatusSuccess {
			return c.answer(f, status)
		}
	}
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()
	m, ok := b.snapshot(v.id)
	if !ok {
		var err error
		if m, err = b.makeSnapshot(v.id); err != nil {
			c.node.log.Error("snapshot_failed", "bucket", b.name, "vb", v.id, "err", errors.Join(err, b.removeSnapshot(v.id)))
			return c.answer(f, mcbp.StatusInternalError)
		}
	}
	return c.withJSON(mcbp.Response(f, mcbp.StatusSuccess), mustMarshal(m))
}

func (b *bucket) makeSnapshot(vb uint16) (snapshotManifest, error) {
	m := snapshotManifest{
		UUID: rand.Text(), VB: vb, Keys: []snapshotFile{}, Files: []snapshotFile{{ID: 1, Path: filepath.Base(b.snapshotFile(vb))}},
	}
	h, items, err := readCopy(b.flusher.file, vb)
	if err != nil {
		return m, err
	}
	file, err := b.beginSnapshot(m)
	if err != nil {
		return m, err
	}
	all, sum := batch{write: items}, sha512.New()
	if err = disk.WriteSnapshot(io.MultiWriter(file, sum), h, all.change().Write); err == nil {
		m.Files[0].Size, err = file.Seek(0, io.SeekCurrent)
	}
	m.Files[0].SHA512 = hex.EncodeToString(sum.Sum(nil))
	return m, errors.Join(err, file.Close(), os.WriteFile(b.manifestFile(vb), mustMarshal(m), 0o600))
}

// getFragment answers GET_FILE_FRAGMENT, whose key is the UUID of a snapshot.
func (c *conn) getFragment(b *bucket, f mcbp.Frame) *mcbp.Packet {
	var want fragment
	if json.Unmarshal(f.Value(), &want) != nil || want.Offset < 0 || want.Length <= 0 {
		return c.answer(f, mcbp.StatusInvalid)
	}
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()
	for _, vb := range b.storedSnapshots() {
		m, ok := b.snapshot(vb)
		if !ok || m.UUID != string(f.Key()) || m.Files[0].ID != want.ID {
			continue
		}
		file, err := os.Open(b.snapshotFile(vb))
		if err != nil {
			return c.answer(f, mcbp.StatusInternalError)
		}
		part, err := io.ReadAll(io.NewSectionReader(file, want.Offset, min(want.Length, maxFragment)))
		if errors.Join(err, file.Close()) != nil {
			return c.answer(f, mcbp.StatusInternalError)
		}
		return success(f, part)
	}
	return c.answer(f, mcbp.StatusKeyNotFound)
}

// releaseSnapshot answers RELEASE_SNAPSHOT, which deletes a vbucket's snapshot. A download that is
// still running can't be cancelled: the node stops tracking its result, but the download continues.
func (c *conn) releaseSnapshot(b *bucket, f mcbp.Frame) *mcbp.Packet {
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()
	vb := f.VBucket()
	delete(b.snapshots.downloads, vb)
	if _, err := os.Stat(b.manifestFile(vb)); errors.Is(err, fs.ErrNotExist) || b.snapshots.writing[vb] > 0 {
		return c.answer(f, mcbp.StatusKeyNotFound)
	}
	if b.removeSnapshot(vb) != nil {
		return c.answer(f, mcbp.StatusInternalError)
	}
	return c.answer(f, mcbp.StatusSuccess)
}

// loadSnapshot handles a SET_VBUCKET with the use_snapshot option, which creates the vbucket's copy
// from a downloaded file snapshot. It doesn't answer until the new copy is on disk.
func (c *conn) loadSnapshot(b *bucket, f mcbp.Frame) *mcbp.Packet {
	status := b.markManaged()
	if status == mcbp.StatusSuccess {
		status = b.copyFromSnapshot(f.VBucket(), mcbp.VBucketState(f.Extras()[0]))
	}
	if status == mcbp.StatusSuccess {
		var alive bool
		if status, alive = c.awaitDisk(b.flusher.barrier()); !alive {
			return nil
		}
	}
	return c.answer(f, status)
}

func (b *bucket) copyFromSnapshot(vb uint16, state mcbp.VBucketState) mcbp.Status {
	b.admin.Lock()
	defer b.admin.Unlock()
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()
	m, ok := b.snapshot(vb)
	switch {
	case b.vb(vb) != nil:
		return mcbp.StatusKeyExists
	case !ok:
		return mcbp.StatusNotStored
	case b.memory.Load()+m.Files[0].Size > b.quota.Load(): // unlike an engine, this node keeps all documents in memory
		return mcbp.StatusNoMemory
	}
	h, items, err := readSnapshot(b.snapshotFile(vb), vb)
	if err != nil {
		b.node.log.Error("snapshot_unusable", "bucket", b.name, "vb", vb, "err", err)
		return mcbp.StatusInternalError
	}
	h.State, h.Topology = state, nil
	v := restoreVBucket(b, vb, h, items, true)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.disk, v.nonResident = neverPersisted(), v.items.documents
	if !b.FullEviction {
		v.unknownUpTo = v.high
	}
	b.vbs[vb].Store(v)
	v.markDirty()
	return mcbp.StatusSuccess
}

func readSnapshot(path string, vb uint16) (header, []*item, error) {
	var c storedCopy
	content, err := os.ReadFile(path)
	if err == nil {
		err = disk.ReadSnapshot(content, &c.header, c.add)
	}
	if err != nil {
		return c.header, nil, err
	}
	items, err := c.items(vb, func(what string, cause error) error { return fmt.Errorf("%s: %w", what, cause) })
	return c.header, items, err
}

// visibleVersion returns the newest version of a key, or nil if there is none that clients can see.
// The caller holds mu.
//
// It hides the versions with seqnos up to v.unknownUpTo, to reproduce a quirk of real engines. With
// value eviction, an engine assumes that all keys are in memory, and never looks for one on disk.
// But when it builds a copy from a file snapshot, it doesn't load the keys. So it fails to find
// those documents until it restarts.
func (v *vbucket) visibleVersion(key string) *item {
	if it := v.items.get(key); it != nil && it.seqno > v.unknownUpTo {
		return it
	}
	return nil
}

// snapshotStats wraps a stat group that reports on file snapshots. The wrapper runs the group with
// snapshots.mu held. It refuses the request if the bucket has no file, or if the node imitates
// engine 7.2, which has no file snapshots.
func snapshotStats(group statGroup) statGroup {
	return func(b *bucket, s stats, args []string) mcbp.Status {
		if b.flusher == nil || b.node.opts.Version == Version72 {
			return mcbp.StatusKeyNotFound
		}
		var entries [][2]string // collected first, because sending them may block
		b.snapshots.mu.Lock()
		status := group(b, func(key, value string) { entries = append(entries, [2]string{key, value}) }, args)
		b.snapshots.mu.Unlock()
		for _, entry := range entries {
			s.add(entry[0], entry[1])
		}
		return status
	}
}

// statSnapshotStatus reports the snapshot of one vbucket, or of all.
func statSnapshotStatus(b *bucket, s stats, args []string) mcbp.Status {
	first, end := 0, len(b.vbs)
	if len(args) > 0 {
		vb, err := strconv.ParseUint(args[0], 10, 16)
		if err != nil || len(args) > 1 {
			return mcbp.StatusInvalid
		}
		first, end = int(vb), int(vb)+1
	}
	for vb := first; vb < end; vb++ {
		s.add(fmt.Sprintf("vb_%d:status", vb), b.snapshotStatus(uint16(vb)))
	}
	return mcbp.StatusSuccess
}

func (b *bucket) snapshotStatus(vb uint16) string {
	m, stored := b.snapshot(vb)
	download := b.snapshots.downloads[vb]
	switch {
	case stored:
		if file, err := os.Stat(b.snapshotFile(vb)); err != nil || file.Size() != m.Files[0].Size {
			return "incomplete"
		}
		return "available"
	case download == nil:
		return "none"
	case errors.Is(*download, errRunning):
		return "running"
	}
	return "failed"
}

// statSnapshotDetails lists the snapshots and downloads.
func statSnapshotDetails(b *bucket, s stats, _ []string) mcbp.Status {
	for _, vb := range b.storedSnapshots() {
		if b.snapshots.writing[vb] > 0 {
			continue
		}
		m, ok := b.snapshot(vb)
		s.add(fmt.Sprintf("vb_%d:uuid", vb), m.UUID) // even if the manifest is damaged, so that it gets released
		if ok {
			s.addUint(fmt.Sprintf("vb_%d:size", vb), uint64(m.Files[0].Size))
		}
	}
	for vb, err := range b.snapshots.downloads {
		current := map[string]string{"state": "Finished"}
		if errors.Is(*err, errRunning) {
			current["state"] = "DownloadFiles"
		} else if *err != nil {
			current["state"], current["error"] = "Failed", (*err).Error()
		}
		s.add(fmt.Sprintf("vb_%d:download", vb), string(mustMarshal(current)))
	}
	return mcbp.StatusSuccess
}

// threadsGroup is a stat group that can be requested without selecting a bucket.
const threadsGroup = "threads"

func (c *conn) statThreads(f mcbp.Frame) *mcbp.Packet {
	c.stats(f).addUint("num_auxio_threads_actual", auxThreads)
	return c.answer(f, mcbp.StatusSuccess)
}
