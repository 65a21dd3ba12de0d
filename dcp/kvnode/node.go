package kvnode

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/disk"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Node is a running node. Safe for concurrent use.
type Node struct {
	opts     Options
	log      *slog.Logger
	listener net.Listener
	// config is the cluster configuration for connections without a bucket.
	config atomic.Pointer[clusterConfig]
	// scram holds the credentials of the node's own account, [Options].User, keyed by SCRAM
	// mechanism.
	scram map[string]*scramAccount
	// hashes and rights hold the password hashes and the privileges of all users other than the
	// node's own account, by user name.
	hashes atomic.Pointer[map[string]*hashes]
	rights atomic.Pointer[map[string]rights]
	// disk is nil if the node has no directory. limiter limits the disk's speed.
	disk    *disk.Dir
	limiter *rateLimiter
	// aux is a semaphore that imitates an engine's small pool of auxiliary I/O (AuxIO) threads, on
	// which file snapshots are served and downloaded. It holds a token for each busy thread.
	aux chan struct{}
	// gone is closed by Close, to stop the accept loop.
	//
	// halted is closed whenever the node goes down. That stops the goroutines that wg tracks. A
	// restart replaces the channel, but only after they have all exited. Those goroutines may
	// therefore read the field without a lock, but no others may.
	gone      chan struct{}
	accepting sync.WaitGroup
	halted    chan struct{}
	wg        sync.WaitGroup

	gate   pauseGate
	paused atomic.Bool

	// life is held while taking the node down or up, admin while creating or deleting a bucket.
	life, admin sync.Mutex

	mu           sync.Mutex
	closed, down bool
	// upSince is when the node last came up.
	upSince time.Time
	buckets map[string]*bucket
	conns   map[*conn]struct{}
	// configOnly holds the buckets for which this node stores no data, and only serves the cluster
	// configuration.
	configOnly map[string]*bucket
	// unreadable maps the path of each bucket file that couldn't be opened to the error.
	unreadable map[string]error
	// managed holds the names of the buckets that are currently being created or deleted.
	managed map[string]bool
	// handedOver holds the names of the standalone buckets that a cluster manager has taken over
	// since the node was started.
	handedOver map[string]bool
}

// Start starts a node, which serves until [Node.Close]. If the options name a directory, the node
// loads the buckets stored there. They may still be warming up when Start returns: [Node.Warm]
// waits for them and reports unreadable data. Start fails if the options are invalid, if the node
// cannot listen, or with a disk error such as [ErrDirectoryInUse].
func Start(opts Options) (node *Node, err error) {
	defer func() {
		if err != nil && opts.Listener != nil {
			err = errors.Join(err, opts.Listener.Close())
		}
	}()
	if err := opts.validate(); err != nil {
		return nil, err
	}
	n := &Node{
		opts:    opts,
		log:     opts.Log.With("part", "node", "node", opts.Name),
		scram:   newScramAccounts(opts),
		limiter: newRateLimiter(opts.DiskRate),
		aux:     make(chan struct{}, auxThreads),
		gone:    make(chan struct{}),
		down:    true,
		buckets: map[string]*bucket{},
		conns:   map[*conn]struct{}{},
		managed: map[string]bool{},

		configOnly: map[string]*bucket{},
		handedOver: map[string]bool{},
	}
	if err := n.start(); err != nil {
		return nil, fmt.Errorf("kvnode: node %q: %w", opts.Name, err)
	}
	n.log.Info("node_started", "addr", n.Addr())
	return n, nil
}

// start locks the directory, opens the port, and brings the node up.
func (n *Node) start() (err error) {
	if n.opts.Dir != "" {
		if n.disk, err = disk.Open(n.opts.Dir, n.opts.DiskNoSync); err != nil {
			return err
		}
		defer func() {
			if err != nil {
				err = errors.Join(err, n.disk.Close())
			}
		}()
	}
	if n.listener = n.opts.Listener; n.listener == nil {
		if n.listener, err = net.Listen("tcp", n.opts.Addr); err != nil {
			return err
		}
	}
	if err = n.bringUp(); err != nil {
		if n.opts.Listener == nil {
			err = errors.Join(err, n.listener.Close())
		}
		return err
	}
	n.accepting.Go(n.accept)
	return nil
}

// Addr is the address that the node listens on.
func (n *Node) Addr() string { return n.listener.Addr().String() }

// Name is the node's name.
func (n *Node) Name() string { return n.opts.Name }

// Format prints the node's name and address for every verb, so that fmt never reads the fields.
func (n *Node) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "node %s (%s)", n.Name(), n.Addr()) }

// Close stops the node permanently: like [Node.Stop], but it also stops listening and releases the
// directory. It returns when all of the node's goroutines have ended. A second Close does nothing.
func (n *Node) Close() error {
	n.life.Lock()
	defer n.life.Unlock()
	if n.isClosed() {
		return nil
	}
	err := n.takeDown(true)
	n.mu.Lock()
	n.closed = true
	n.mu.Unlock()
	close(n.gone)
	err = errors.Join(err, n.listener.Close())
	n.accepting.Wait()
	if n.disk != nil {
		err = errors.Join(err, n.disk.Close())
	}
	return err
}

// CreateBucket creates a bucket with the default quota, like the CREATE_BUCKET command. The bucket
// accepts traffic at once. CreateBucket fails if the bucket exists, if the node is down, or on a
// disk error.
func (n *Node) CreateBucket(name string, vbuckets int) error {
	b, err := newBucket(n, name, vbuckets, 0, true)
	if err != nil {
		return err
	}
	n.life.Lock()
	defer n.life.Unlock()
	if status, err := n.addBucket(b); err != nil {
		return fmt.Errorf("kvnode: bucket %q: %w", name, err)
	} else if status != mcbp.StatusSuccess {
		return fmt.Errorf("kvnode: bucket %q: %w", name, status)
	}
	return nil
}

// VBuckets is the number of vbuckets of a bucket; 0 if it does not exist.
func (n *Node) VBuckets(bucket string) int {
	if b := n.bucket(bucket); b != nil {
		return len(b.vbs)
	}
	return 0
}

// reserveBucketName reserves name for the creation or deletion of a bucket. It returns false if a
// bucket of that name is already being created or deleted; the caller does not wait, and the client
// has to retry.
func (n *Node) reserveBucketName(name string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.managed[name] {
		return false
	}
	n.managed[name] = true
	return true
}

func (n *Node) unmanage(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.managed, name)
}

// addBucket adds b to the node or, if a bucket of that name exists on disk, opens that bucket
// instead. The status summarises the outcome, including any error.
func (n *Node) addBucket(b *bucket) (mcbp.Status, error) {
	if !n.reserveBucketName(b.name) {
		return mcbp.StatusTemporaryFailure, nil
	}
	defer n.unmanage(b.name)
	n.admin.Lock()
	defer n.admin.Unlock()
	if n.bucket(b.name) != nil {
		return mcbp.StatusKeyExists, nil
	}
	if n.isDown() {
		return mcbp.StatusTemporaryFailure, errDown
	}
	found, err := n.reopen(b)
	if found != nil {
		b = found
	} else if err == nil {
		err = b.createFile()
	}
	if err != nil {
		return mcbp.StatusInternalError, err
	}
	n.mu.Lock()
	down := n.down
	if !down {
		n.buckets[b.name] = b
		n.promoteConfigOnly(b)
		if found != nil {
			n.wg.Go(b.warmUp)
		}
	}
	n.mu.Unlock()
	switch {
	case down && found != nil:
		return mcbp.StatusTemporaryFailure, errors.Join(errDown, found.warmup.file.Close())
	case down:
		return mcbp.StatusTemporaryFailure, errors.Join(errDown, b.removeFile())
	}
	n.log.Info("bucket_created", "bucket", b.name, "vbuckets", len(b.vbs))
	return mcbp.StatusSuccess, nil
}

func (n *Node) allBuckets() []*bucket {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Collect(maps.Values(n.buckets))
}

func (n *Node) bucket(name string) *bucket {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.buckets[name]
}

// Buckets returns the names of the node's buckets, sorted.
func (n *Node) Buckets() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Sorted(maps.Keys(n.buckets))
}

// selectBucket selects a bucket for a connection. It returns false if there is none of that name.
func (n *Node) selectBucket(c *conn, name string) bool {
	n.mu.Lock() // so that deleteBucket sees the connections that have selected it
	defer n.mu.Unlock()
	b := cmp.Or(n.buckets[name], n.configOnly[name])
	if b != nil {
		c.bucket.Store(b)
	}
	return b != nil
}

// deleteBucket deletes the named bucket and closes every connection that has selected it. The
// exception is asking, the requesting connection: unless it is a DCP connection, it stays open with
// no bucket selected.
//
// A graceful deletion only unloads the bucket: see [bucket.shut].
func (n *Node) deleteBucket(name string, isGraceful bool, asking *conn) mcbp.Status {
	if !n.reserveBucketName(name) {
		return mcbp.StatusTemporaryFailure
	}
	defer n.unmanage(name)
	n.admin.Lock()
	defer n.admin.Unlock()
	n.mu.Lock()
	b := cmp.Or(n.buckets[name], n.configOnly[name])
	delete(n.configOnly, name)
	delete(n.buckets, name)
	var selected []*conn
	for c := range n.conns {
		switch {
		case b == nil || c.bucket.Load() != b:
		case c != asking:
			selected = append(selected, c)
		case c.end() == nil: // otherwise shut closes it
			c.bucket.Store(nil)
		}
	}
	n.mu.Unlock()
	if b == nil {
		return mcbp.StatusKeyNotFound
	}
	err := b.shut(isGraceful)
	for _, c := range selected {
		c.close()
	}
	if err != nil {
		n.log.Error("bucket_not_removed", "bucket", name, "err", err)
		return mcbp.StatusInternalError
	}
	n.log.Info("bucket_deleted", "bucket", name)
	return mcbp.StatusSuccess
}

func (n *Node) accept() {
	for {
		socket, err := n.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			n.log.Warn("accept_failed", "err", err)
			select {
			case <-n.gone:
				return
			case <-time.After(acceptRetry):
			}
			continue
		}
		n.waitResumed(n.gone)
		c := newConn(n, n.wrap(socket))
		n.mu.Lock()
		if n.down {
			n.mu.Unlock()
			reset(socket)
			continue
		}
		n.conns[c] = struct{}{}
		n.wg.Go(c.serve)
		n.mu.Unlock()
	}
}

// reset closes a connection as if nobody listened on the port.
func reset(socket net.Conn) {
	if tcp, ok := socket.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // it gets closed in any case
	}
	socket.Close()
}

// acceptRetry is the pause after a failed accept, for example for lack of file descriptors.
const acceptRetry = 50 * time.Millisecond

func (n *Node) forget(c *conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.conns, c)
}

// tick is the timer resolution for NOOPs, buffer acknowledgements and idle timeouts.
const tick = 50 * time.Millisecond

// housekeep runs the node's periodic work until done is closed. The expiry pager first runs one
// ExpiryInterval after the given time.
func (n *Node) housekeep(done <-chan struct{}, paged time.Time) {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for {
		select {
		case <-done:
			return
		case now := <-ticker.C:
			if n.paused.Load() {
				continue
			}
			for _, c := range n.dcpConns() {
				c.end().tick(now)
			}
			n.expireSyncWrites()
			for _, b := range n.allBuckets() {
				if b.ephemeral {
					b.reclaim(n.opts.Now())
				}
			}
			n.endScans(func(s *rangeScan) bool { return now.After(s.until) })
			if now := n.opts.Now(); now.Sub(paged) >= n.opts.ExpiryInterval {
				paged = now
				n.expireDue(now)
			}
		}
	}
}

func (n *Node) dcpConns() []*conn {
	n.mu.Lock()
	defer n.mu.Unlock()
	var list []*conn
	for c := range n.conns {
		if c.end() != nil {
			list = append(list, c)
		}
	}
	return list
}

// A node that is down keeps its listener, so that no other program can take the port, and resets
// new connections at once. It also keeps its directory locked.

// ErrRunning is returned by operations that need the node to be down.
var ErrRunning = errors.New("kvnode: the node is running")

// Stop shuts the node down cleanly: it closes all connections and flushes everything in memory to
// disk. It returns when all goroutines except the listener's have exited. An error means that a
// disk operation failed. If the node is already down, Stop does nothing.
//
// [Node.Restart] brings the node up again. A node without a directory loses its buckets.
func (n *Node) Stop() error {
	n.life.Lock()
	defer n.life.Unlock()
	return n.takeDown(true)
}

// Kill takes the node down as if its process had died. Data that is not on disk yet is lost, and
// connections close the way the operating system closes those of a dead process. [Node.Restart]
// recovers the data on disk; a node without a directory comes back empty. If the node is already
// down, Kill does nothing.
func (n *Node) Kill() {
	n.life.Lock()
	defer n.life.Unlock()
	_ = n.takeDown(false) // errors while closing do not matter here
}

// Restart starts a stopped or killed node again, at the same address. It returns when the node is
// listening; buckets may still be warming up, see [Node.Warm]. It fails with [ErrRunning] if the
// node is already up, and with [net.ErrClosed] if the node was closed. After a disk error, the node
// stays down.
func (n *Node) Restart() error {
	n.life.Lock()
	defer n.life.Unlock()
	if n.isClosed() {
		return fmt.Errorf("kvnode: node %q: %w", n.Name(), net.ErrClosed)
	}
	if !n.isDown() {
		return ErrRunning
	}
	if err := n.bringUp(); err != nil {
		return fmt.Errorf("kvnode: node %q: %w", n.Name(), err)
	}
	n.log.Info("node_restarted", "addr", n.Addr())
	return nil
}

// Wipe deletes all of the node's buckets from disk. The node must be down; otherwise the error is
// [ErrRunning]. Any other error is a disk error.
func (n *Node) Wipe() error {
	n.life.Lock()
	defer n.life.Unlock()
	switch {
	case !n.isDown():
		return ErrRunning
	case n.disk == nil || n.isClosed():
		return nil
	}
	return n.disk.Wipe()
}

// SetDiskRate changes [Options].DiskRate. The new rate also applies to writes in progress. It has
// no effect on a node without a directory.
func (n *Node) SetDiskRate(bytesPerSecond int64) { n.limiter.set(max(bytesPerSecond, DiskStalled)) }

func (n *Node) isDown() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.down
}

func (n *Node) isClosed() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.closed
}

// takeDown shuts the node down, but leaves its listener open. If flush is set, unwritten changes
// are first written to disk; otherwise they are lost. The caller holds n.life.
func (n *Node) takeDown(flush bool) error {
	n.mu.Lock()
	if n.down {
		n.mu.Unlock()
		return nil
	}
	n.down = true
	conns := slices.Collect(maps.Keys(n.conns))
	n.mu.Unlock()

	buckets := n.allBuckets()
	if !flush {
		for _, b := range buckets {
			b.freeze()
		}
	}
	close(n.halted)
	for _, c := range conns {
		c.close()
	}
	for _, b := range buckets {
		b.cutWarmup()
	}
	n.wg.Wait()
	var err error
	for _, b := range n.allBuckets() { // but not those that a connection deleted at the last moment
		err = errors.Join(err, b.closeFile(flush))
	}
	n.mu.Lock()
	n.buckets, n.conns = map[string]*bucket{}, map[*conn]struct{}{}
	clear(n.configOnly)
	n.mu.Unlock()
	n.config.Store(nil)
	n.log.Info("node_stopped", "flushed", flush)
	return err
}

// bringUp reads the buckets from disk and starts serving. The node must be down; the
// caller holds life.
func (n *Node) bringUp() error {
	if err := n.readUsers(); err != nil {
		return err
	}
	buckets, unreadable, err := n.findBuckets()
	if err != nil {
		return err
	}
	done, now := make(chan struct{}), n.opts.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.halted = done
	n.buckets, n.unreadable = buckets, unreadable
	n.upSince = time.Now()
	n.down = false
	n.wg.Go(func() { n.housekeep(done, now) })
	for _, b := range buckets {
		n.wg.Go(b.warmUp)
	}
	return nil
}

// findBuckets opens every bucket file in the node's directory, unless [Options].BucketsOnDemand is
// set. A damaged file doesn't keep the others from being opened. Its error is returned in the
// second map, under the file's path.
func (n *Node) findBuckets() (buckets map[string]*bucket, unreadable map[string]error, err error) {
	buckets, unreadable = map[string]*bucket{}, map[string]error{}
	if n.disk == nil {
		return buckets, unreadable, nil
	}
	if err := n.disk.Finish(); err != nil || n.opts.BucketsOnDemand {
		return buckets, unreadable, err
	}
	files, err := n.disk.Files()
	for _, path := range files {
		var b *bucket
		b, err = n.findBucket(path)
		if _, ok := errors.AsType[*CorruptError](err); ok {
			n.log.Error("bucket_unreadable", "file", path, "err", err)
			unreadable[path], err = err, nil
		}
		if err != nil {
			break
		}
		if b != nil {
			buckets[b.name] = b
		}
	}
	if err != nil {
		for _, b := range buckets {
			err = errors.Join(err, b.warmup.file.Close())
		}
		return nil, nil, err
	}
	return buckets, unreadable, nil
}

// unreadableBuckets returns an error that describes the bucket files that cannot be opened, or nil
// if there are none.
func (n *Node) unreadableBuckets() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	var errs []error
	for _, path := range slices.Sorted(maps.Keys(n.unreadable)) {
		errs = append(errs, fmt.Errorf("kvnode: %w", n.unreadable[path]))
	}
	return errors.Join(errs...)
}

// findBucket opens the bucket whose file is at path. If the file is empty because its creation was
// interrupted, findBucket deletes it and returns a nil bucket.
func (n *Node) findBucket(path string) (*bucket, error) {
	var s storedSettings
	file, err := n.disk.Open(path, &s)
	if errors.Is(err, disk.ErrEmpty) {
		return nil, n.disk.Remove(path)
	}
	if err != nil {
		return nil, err
	}
	b, err := newBucket(n, s.Name, s.VBuckets, s.Quota, s.Traffic)
	if err != nil {
		return nil, errors.Join(&CorruptError{File: path, Cause: err}, file.Close())
	}
	b.standalone, b.admitsAtStart = s.Alone, s.BeganAlone && s.Traffic
	b.shutOut.Store(s.BeganAlone && !s.Traffic)
	b.documentSettings = s.documentSettings
	b.useParameters(s.load())
	b.flusher = newFlusher(b, file, n.limiter)
	b.warmup = newWarmup(file)
	b.warmup.expected.Store(-1)
	if n.opts.Version != Version72 && !s.Traffic && !s.BeganAlone { // the manager that admits clients also has to bring the manifest
		b.warmup.manifest = firstManifest
	}
	return b, nil
}

// reopen lets a request to create a bucket use the bucket's existing file. It returns nil if there
// is no such file.
//
// The argument is an empty bucket with the requested settings. The reopened bucket takes most
// settings from there, including whether traffic is enabled, but keeps its stored quota and number
// of vbuckets.
func (n *Node) reopen(created *bucket) (*bucket, error) {
	if n.disk == nil || created.ephemeral {
		return nil, nil
	}
	path := n.disk.Path(created.name)
	if _, err := os.Stat(path); err != nil {
		return nil, nil // errors of the disk show up when the file is created
	}
	found, err := n.findBucket(path)
	if found != nil {
		found.traffic.Store(created.traffic.Load())
		found.shutOut.Store(found.shutOut.Load() && created.standalone != "")
		found.uuid = created.uuid
		found.dbname = created.dbname
		found.documentSettings = created.documentSettings
		found.values.Store(created.values.Load())
		if n.opts.Version != Version72 && created.standalone == "" && found.standalone == "" {
			found.warmup.manifest = created.currentManifest()
		}
	}
	return found, err
}

// storedSettings are the settings that the bucket was created with.
type storedSettings struct {
	Name     string `json:"name"`
	VBuckets int    `json:"vbuckets"`
	Quota    int64  `json:"quota"`
	// Traffic means that the bucket starts with traffic enabled, without waiting for
	// ENABLE_TRAFFIC.
	Traffic bool `json:"traffic"`
	// Alone and BeganAlone are for standalone buckets, which the node serves without a cluster
	// manager. Alone is the UUID of such a bucket, and is cleared when a manager takes the bucket
	// over. BeganAlone means that the bucket was created standalone, and stays true after that.
	Alone      string `json:"alone,omitempty"`
	BeganAlone bool   `json:"began_alone,omitempty"`
	documentSettings
	storedParameters
}

// createFile creates the file for a new bucket, and starts the bucket's flusher. It does nothing if
// the bucket is ephemeral or the node has no directory. If the node found a damaged file of the
// same name when it started, createFile fails until an operator moves that file away and restarts
// the node.
func (b *bucket) createFile() error {
	d := b.node.disk
	if d == nil || b.ephemeral {
		return nil
	}
	b.node.mu.Lock()
	err := b.node.unreadable[d.Path(b.name)]
	b.node.mu.Unlock()
	if err != nil {
		return err
	}
	var manifest []byte
	if m := b.manifest.Load(); m != nil {
		manifest = m.text
	}
	file, err := d.Create(b.name, storedSettings{
		Name: b.name, VBuckets: len(b.vbs), Quota: b.quota.Load(), Traffic: b.traffic.Load(),
		Alone: b.standalone, BeganAlone: b.standalone != "", documentSettings: b.documentSettings,
		storedParameters: storeParameters(b.parameters().given),
	}, manifest)
	if err != nil {
		return err
	}
	b.flusher = newFlusher(b, file, b.node.limiter)
	go b.flusher.run()
	return nil
}

// freeze prevents any further writes of the bucket to disk.
func (b *bucket) freeze() {
	if b.flusher != nil {
		b.cutWarmup()
		_ = b.flusher.end(false)
	}
}

// cutWarmup interrupts a warm-up, and waits for its end.
func (b *bucket) cutWarmup() {
	if b.warmup != nil {
		b.warmup.cut()
		<-b.warmup.done
	}
}

// closeFile stops the flusher and closes the file, if there is one.
func (b *bucket) closeFile(flush bool) error {
	if b.flusher == nil {
		return nil
	}
	b.cutWarmup()
	return errors.Join(b.flusher.end(flush), b.flusher.file.Close())
}

// removeFile is like closeFile, but also deletes the file. It is for a bucket that is
// being deleted.
func (b *bucket) removeFile() error {
	if b.flusher == nil {
		return nil
	}
	if b.keepsFile() {
		return b.closeFile(false)
	}
	return errors.Join(b.closeFile(false), b.node.disk.Remove(b.flusher.file.Path()))
}

// pauseGate blocks callers while it is shut.
type pauseGate struct {
	mu sync.Mutex
	// shut is non-nil while the gate is shut. The channel is closed when the gate opens.
	shut chan struct{}
}

// Pause makes the node behave like a process that got SIGSTOP. The kernel still accepts
// connections, but the node handles and sends no frames, writes nothing to disk, and its clocks
// stand still. Frames that are already being handled are finished. The pause lasts until
// [Node.Resume], even across a restart. A paused node can be stopped, killed and closed. A second
// Pause does nothing.
func (n *Node) Pause() { n.pause() }

// pause pauses the node, and returns a function that resumes it. The function does nothing if this
// pause has already ended, so it never ends a later pause. If the node is already paused, pause
// returns nil.
func (n *Node) pause() (resume func()) {
	n.gate.mu.Lock()
	defer n.gate.mu.Unlock()
	if n.gate.shut != nil {
		return nil
	}
	shut := make(chan struct{})
	n.gate.shut = shut
	n.paused.Store(true)
	n.log.Info("node_paused")
	return func() { n.resume(shut) }
}

// Resume ends a pause, whoever started it. If the node is not paused, it does nothing.
func (n *Node) Resume() { n.resume(nil) }

// resume ends a pause. Each pause is identified by its own channel, n.gate.shut. Pass that channel
// to end only that pause, and never a later one. Pass nil to end whichever pause is in effect.
func (n *Node) resume(one chan struct{}) {
	n.gate.mu.Lock()
	defer n.gate.mu.Unlock()
	if n.gate.shut == nil || (one != nil && one != n.gate.shut) {
		return
	}
	n.paused.Store(false)
	close(n.gate.shut)
	n.gate.shut = nil
	n.log.Info("node_resumed")
}

// waitResumed returns when the node is not paused, or done is closed.
func (n *Node) waitResumed(done <-chan struct{}) {
	for n.paused.Load() {
		n.gate.mu.Lock()
		shut := n.gate.shut
		n.gate.mu.Unlock()
		if shut == nil {
			return
		}
		select {
		case <-shut:
		case <-done:
			return
		}
	}
}
