package interop

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/support/realtime"
)

// backupCluster is a cluster whose bucket orders is backed up by the command, and written and
// compared by an unmodified SDK.
type backupCluster struct {
	*processCluster
	sdk *gocb.Cluster
	// written has every document that ever existed, and whether it must exist now.
	written map[place]bool
	copies  int
	// timeout limits each run of shearpin backup.
	timeout time.Duration
}

// place is a document's collection, such as shop.items, and key.
type place struct{ collection, key string }

const (
	defaultCollection = "_default._default"
	backupVBuckets    = 16
)

func newBackupCluster(t *testing.T, nodes int) *backupCluster {
	bc := &backupCluster{processCluster: newEmptyCluster(t), written: map[place]bool{}, timeout: killTimeout}
	for i := range nodes {
		addr := freeAddress(t)
		node := bc.node(fmt.Sprint("n", i), addr)
		node.addr, bc.nodes = addr, append(bc.nodes, node)
		node.start()
	}
	bc.manage(user, fmt.Sprintf("buckets: [{name: orders, vbuckets: %d, replicas: 1}]\n", backupVBuckets))
	bc.idle()
	bc.reconnect()
	return bc
}

func (bc *backupCluster) reconnect() {
	sdk, err := gocb.Connect("couchbase://"+bc.nodes[0].addr, gocb.ClusterOptions{
		Username: user, Password: password, Transcoder: rawTranscoder{},
		TimeoutsConfig:       gocb.TimeoutsConfig{KVTimeout: testTimeout, ConnectTimeout: testTimeout},
		CircuitBreakerConfig: gocb.CircuitBreakerConfig{Disabled: true}, AppTelemetryConfig: gocb.AppTelemetryConfig{Disabled: true},
	})
	require.NoError(bc.t, err)
	bc.t.Cleanup(func() { _ = sdk.Close(nil) })
	bc.sdk = sdk
}

// content is everything that an application can see of a document, except for its CAS.
type content struct {
	value, attribute, expiry string
	flags                    uint32
}

// rawTranscoder lets the SDK store any value with any flags.
type rawTranscoder struct{}

func (rawTranscoder) Encode(value any) ([]byte, uint32, error) {
	c, _ := value.(content)
	return []byte(c.value), c.flags, nil
}

func (rawTranscoder) Decode(value []byte, flags uint32, out any) error {
	c, _ := out.(*content)
	c.value, c.flags = string(value), flags
	return nil
}

func (bc *backupCluster) collection(bucket, name string) *gocb.Collection {
	scope, collection, _ := strings.Cut(name, ".")
	return bc.sdk.Bucket(bucket).Scope(scope).Collection(collection)
}

func (bc *backupCluster) must(args ...string) {
	bc.t.Helper()
	_, err := bc.command(args...)
	require.NoError(bc.t, err)
}

func places(collection, prefix string, from, to int) (all []place) {
	for i := from; i < to; i++ {
		all = append(all, place{collection, fmt.Sprint(prefix, i)})
	}
	return all
}

func (bc *backupCluster) each(all []place, do func(int, place) error) {
	bc.t.Helper()
	var group errgroup.Group
	group.SetLimit(32)
	for i, p := range all {
		group.Go(func() error {
			if err := do(i, p); err != nil {
				return fmt.Errorf("%q: %w", p, err)
			}
			return nil
		})
	}
	require.NoError(bc.t, group.Wait())
}

// put writes JSON of about 1 KiB that the SDK compresses to half. Some documents get an attribute,
// and some an expiry.
func (bc *backupCluster) put(all []place) {
	bc.t.Helper()
	seed := bc.rng.Uint64()
	bc.each(all, func(i int, p place) error {
		noise := make([]byte, 250)
		_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), byte(i), byte(i >> 8)}).Read(noise)
		c, expiry := bc.collection("orders", p.collection), time.Duration(i%3/2)*time.Hour
		_, err := c.Upsert(p.key, content{value: fmt.Sprintf(`{"a":"%x","b":"%[1]x"}`, noise), flags: uint32(i)},
			&gocb.UpsertOptions{Expiry: expiry})
		if err == nil && i%4 == 0 {
			_, err = c.MutateIn(p.key, []gocb.MutateInSpec{gocb.UpsertSpec("note", i, &gocb.UpsertSpecOptions{IsXattr: true})},
				&gocb.MutateInOptions{Expiry: expiry})
		}
		return err
	})
	for _, p := range all {
		bc.written[p] = true
	}
}

func (bc *backupCluster) remove(all []place) {
	bc.t.Helper()
	bc.each(all, func(_ int, p place) error {
		_, err := bc.collection("orders", p.collection).Remove(p.key, nil)
		return err
	})
	for _, p := range all {
		bc.written[p] = false
	}
}

// read returns nil for a document that doesn't exist.
func (bc *backupCluster) read(bucket string, p place) (*content, error) {
	var c content
	collection := bc.collection(bucket, p.collection)
	got, err := collection.Get(p.key, nil)
	if errors.Is(err, gocb.ErrDocumentNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	for path, into := range map[string]*string{"note": &c.attribute, "$document.exptime": &c.expiry} {
		found, err := collection.LookupIn(p.key, []gocb.LookupInSpec{gocb.GetSpec(path, &gocb.GetSpecOptions{IsXattr: true})}, nil)
		if err != nil {
			return nil, err
		}
		var text json.RawMessage
		if err := found.ContentAt(0, &text); err != nil && !errors.Is(err, gocb.ErrPathNotFound) {
			return nil, err
		}
		*into = string(text)
	}
	return &c, got.Content(&c)
}

// contents reads everything that was ever written from a bucket.
func (bc *backupCluster) contents(bucket string) map[place]content {
	bc.t.Helper()
	var mu sync.Mutex
	all := map[place]content{}
	bc.each(slices.Collect(maps.Keys(bc.written)), func(_ int, p place) error {
		c, err := bc.read(bucket, p)
		if mu.Lock(); c != nil {
			all[p] = *c
		}
		mu.Unlock()
		return err
	})
	return all
}

func (bc *backupCluster) requireSame(want, got map[place]content) {
	bc.t.Helper()
	for p := range bc.written {
		w, wanted := want[p]
		g, found := got[p]
		require.Equal(bc.t, wanted, found, "%q exists", p)
		require.True(bc.t, w == g, "%q: %.100v is not %.100v", p, g, w) //nolint:testifylint // a diff of 20 MiB helps nobody
	}
}

// backupResult has the fields of create and of restore.
type backupResult struct {
	Backup, Changes, Restored int
	RolledBack                int `json:"rolled_back"`
	Kind                      string
	Resumed                   bool
	Skipped                   map[string]int
}

// backupRun is a running shearpin backup.
type backupRun struct {
	cmd      *exec.Cmd
	out      bytes.Buffer
	progress *bufio.Scanner
}

// start runs a subcommand after some shell commands.
func (bc *backupCluster) start(before string, args ...string) *backupRun {
	bc.t.Helper()
	ctx, cancel := context.WithTimeout(bc.t.Context(), bc.timeout)
	bc.t.Cleanup(cancel)
	args = append(args, "--json")
	if args[0] == "create" || args[0] == "restore" {
		args = append(args, "--node", bc.nodes[0].addr, "--user", user)
	}
	r := &backupRun{cmd: exec.CommandContext(ctx, "sh", append([]string{"-c", before + `exec ./shearpin backup "$@"`, "sh"}, args...)...)}
	r.cmd.Dir, r.cmd.Env, r.cmd.Stdout = bc.dir, append(os.Environ(), "SHEARPIN_PASSWORD="+password), &r.out
	progress, err := r.cmd.StderrPipe()
	require.NoError(bc.t, err)
	r.progress = bufio.NewScanner(progress)
	require.NoError(bc.t, r.cmd.Start())
	return r
}

// until waits for a line of progress.
func (r *backupRun) until(t testing.TB, text string) {
	t.Helper()
	for r.progress.Scan() {
		if strings.Contains(r.progress.Text(), text) {
			return
		}
	}
	_, err := r.wait()
	require.Fail(t, "the command has ended", "before %q: %v", text, err)
}

func (r *backupRun) wait() (backupResult, error) {
	for r.progress.Scan() { // the pipe must be read to its end
	}
	if err := r.cmd.Wait(); err != nil {
		return backupResult{}, fmt.Errorf("%w: %s", err, r.out.String())
	}
	var answer struct{ Result backupResult }
	err := json.Unmarshal(r.out.Bytes(), &answer)
	return answer.Result, err
}

func (bc *backupCluster) backup(args ...string) backupResult {
	bc.t.Helper()
	result, err := bc.start("", args...).wait()
	require.NoError(bc.t, err)
	bc.t.Logf("%v: %+v", args, result)
	return result
}

func (bc *backupCluster) create(flags ...string) backupResult {
	bc.t.Helper()
	return bc.backup(append([]string{"create", "orders", "backups"}, flags...)...)
}

// emptyBucket creates a bucket with another number of vbuckets.
func (bc *backupCluster) emptyBucket() string {
	bc.copies++
	name := fmt.Sprint("copy", bc.copies)
	bc.must("buckets", "create", name, "--vbuckets", "8", "--replicas", "1")
	return name
}

// requireRestorable restores the newest backup into a new bucket, which must then be
// equal to orders.
func (bc *backupCluster) requireRestorable() {
	bc.t.Helper()
	want, bucket := bc.contents("orders"), bc.emptyBucket()
	assert.Equal(bc.t, len(want), bc.backup("restore", "backups", bucket).Restored)
	bc.requireSame(want, bc.contents(bucket))
	bc.must("buckets", "delete", bucket, "--yes")
}

func TestBackupsUnderWritesAreRestoredIntoAnotherBucket(t *testing.T) {
	bc := newBackupCluster(t, 3)
	collections := bc.sdk.Bucket("orders").CollectionsV2()
	require.NoError(t, collections.CreateScope("shop", nil))
	for _, name := range []string{"goes", "returns", "stays"} {
		require.NoError(t, collections.CreateCollection("shop", name, nil, nil))
		bc.put(places("shop."+name, "k", 0, 50))
	}
	bc.put(places(defaultCollection, "k", 0, 600))
	bc.put(places(defaultCollection, "\xff\x00\n\x80", 0, 20))
	large := make([]byte, 20<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(large)
	documents := bc.collection("orders", defaultCollection)
	_, err := documents.Upsert("large", content{value: string(large)}, nil)
	require.NoError(t, err)
	bc.written[place{defaultCollection, "large"}] = true

	// Each round of the writer gives all hot keys the number of the round, some of them durably.
	const hot = 40
	var rounds atomic.Int64
	ctx, stop := context.WithCancel(t.Context())
	var writer errgroup.Group
	writer.Go(func() error {
		for round := int64(1); ctx.Err() == nil; round++ {
			for i := range hot {
				level := []gocb.DurabilityLevel{gocb.DurabilityLevelMajority, gocb.DurabilityLevelNone}[min(i%8, 1)]
				if _, err := documents.Upsert(fmt.Sprint("hot", i), content{value: fmt.Sprint(round)},
					&gocb.UpsertOptions{DurabilityLevel: level}); err != nil {
					return err
				}
			}
			rounds.Store(round)
		}
		return nil
	})
	defer func() { stop(); _ = writer.Wait() }()
	assert.Equal(t, "full", bc.create().Kind)

	bc.put(places(defaultCollection, "k", 300, 700))
	bc.remove(places(defaultCollection, "k", 0, 100))
	for _, name := range []string{"goes", "returns"} {
		require.NoError(t, collections.DropCollection("shop", name, nil))
		maps.DeleteFunc(bc.written, func(p place, _ bool) bool { return p.collection == "shop."+name })
	}
	brief := places(defaultCollection, "brief", 0, 20)
	bc.each(brief, func(_ int, p place) error {
		_, err := documents.Upsert(p.key, content{}, &gocb.UpsertOptions{Expiry: 2 * time.Second})
		return err
	})
	assert.Equal(t, "incremental", bc.create().Kind)

	bc.put(places(defaultCollection, "k", 50, 80))
	bc.remove(places(defaultCollection, "k", 650, 700))
	for _, name := range []string{"returns", "comes"} {
		require.NoError(t, collections.CreateCollection("shop", name, nil, nil))
	}
	bc.put(places("shop.comes", "k", 0, 30))
	bc.eventually("the collection has its new id", func() error {
		_, err := bc.collection("orders", "shop.returns").Upsert("k49", content{value: "again"}, nil)
		return err
	})
	for i, p := range places("shop.returns", "k", 0, 50) {
		bc.written[p] = i == 49
	}
	bc.eventually("the writer has written every key", func() error {
		if rounds.Load() == 0 {
			return errors.New("it has not")
		}
		return nil
	})
	acknowledged := rounds.Load()
	last := bc.create()
	assert.Equal(t, backupResult{Backup: 3, Kind: "incremental", Changes: last.Changes}, last)
	stop()
	require.NoError(t, writer.Wait())
	for _, p := range brief {
		bc.written[p] = false
		bc.eventually("the brief documents expire", func() error {
			if _, err := documents.Get(p.key, nil); !errors.Is(err, gocb.ErrDocumentNotFound) {
				return errors.Join(errors.New(p.key), err)
			}
			return nil
		})
	}
	want := bc.contents("orders")
	for p, exists := range bc.written {
		_, found := want[p]
		require.Equal(t, exists, found, "%q exists", p)
	}

	bucket := bc.emptyBucket()
	done := bc.backup("restore", "backups", bucket)
	assert.Equal(t, len(want)+hot, done.Restored)
	assert.Equal(t, 100, done.Skipped["dropped"])
	assert.Equal(t, 70+50+len(brief), done.Skipped["deleted"]+done.Skipped["expired"])
	bc.requireSame(want, bc.contents(bucket))
	for _, p := range places(defaultCollection, "hot", 0, hot) {
		c, err := bc.read(bucket, p)
		require.NoError(t, err)
		round, _ := strconv.ParseInt(c.value, 10, 64)
		assert.GreaterOrEqual(t, round, acknowledged, p.key)
	}
	again := bc.backup("restore", "backups", bucket)
	assert.Equal(t, []int{0, done.Restored}, []int{again.Restored, again.Skipped["exists"]})
}

// slowBackup starts a full backup, and returns when a part of it is done.
func (bc *backupCluster) slowBackup() *backupRun {
	run := bc.start("", "create", "orders", "backups", "--full", "--rate", "256KiB/s")
	run.until(bc.t, "% (")
	return run
}

func (bc *backupCluster) await(run *backupRun) {
	bc.t.Helper()
	_, err := run.wait()
	require.NoError(bc.t, err)
}

// onActives runs a request for each vbucket of a bucket, on its active.
func (bc *backupCluster) onActives(bucket string, request func(node *kv.Client, vb uint16) error) {
	bc.t.Helper()
	login := kv.Credentials{User: user, Password: password}
	client := kvclient.New(kvclient.Options{Bucket: bucket, Seeds: []string{bc.nodes[0].addr}, Credentials: login})
	defer client.Close()
	m, err := client.Map(bc.t.Context())
	require.NoError(bc.t, err)
	for vb := range uint16(m.VBuckets()) {
		addr, _ := m.Active(vb)
		node, err := kv.Connect(bc.t.Context(), kv.Endpoint{Node: addr, Addr: addr, Credentials: login}, bucket)
		require.NoError(bc.t, err)
		seqnos, err := node.VBucketSeqno(bc.t.Context(), vb)
		require.NoError(bc.t, err)
		require.NoError(bc.t, errors.Join(node.SeqnoPersistence(bc.t.Context(), vb, seqnos.High), request(node, vb), node.Close()))
	}
}

func TestBackupsSurviveClusterChanges(t *testing.T) {
	bc := newBackupCluster(t, 4)
	bc.complete(firstThree)
	bc.put(places(defaultCollection, "k", 0, 2000))
	bc.create()

	t.Log("a rebalance between two backups, and during one")
	bc.complete(allFour)
	bc.put(places(defaultCollection, "k", 0, 100))
	assert.Zero(t, bc.create().RolledBack)
	run := bc.slowBackup()
	bc.complete("n0,n2,n3")
	bc.await(run)
	bc.requireRestorable()
	bc.complete(allFour)

	t.Log("a failover that loses writes which a backup has")
	bc.must("verify", "orders")
	bc.manager.kill() // replication passes through it
	unreplicated := places(defaultCollection, "new", 0, 200)
	bc.put(unreplicated)
	bc.remove(places(defaultCollection, "k", 100, 200))
	assert.Zero(t, bc.create().RolledBack)
	bc.nodes[3].kill()
	bc.manager.start()
	bc.eventually("the new manager has heard from the nodes", func() error {
		_, err := bc.command("failover", "n3", "--allow-unsafe")
		if err != nil {
			require.ErrorContains(t, err, "has answered yet")
		}
		return err
	})
	assert.Equal(t, backupVBuckets/4, bc.create().RolledBack)
	left := bc.contents("orders")
	require.True(t, slices.ContainsFunc(unreplicated, func(p place) bool { return left[p] == content{} }), "writes were lost")
	bc.requireRestorable()
	bc.complete(firstThree)

	t.Log("a failover during a backup")
	run = bc.slowBackup()
	bc.nodes[2].kill()
	bc.must("failover", "n2")
	bc.await(run)
	bc.requireRestorable()
	bc.complete("n0,n1")

	t.Log("a purge of tombstones between two backups, and during one")
	purge := func(from int) {
		bc.remove(places(defaultCollection, "k", from, from+200))
		bc.put(places(defaultCollection, "k", 1000, 1200)) // an engine never purges the last change
		bc.onActives("orders", func(node *kv.Client, vb uint16) error {
			return node.Compact(t.Context(), vb, time.Now().Add(time.Hour))
		})
	}
	purge(200)
	if rolledBack := bc.create().RolledBack; *engine != "" { // embedded nodes keep their tombstones
		assert.Equal(t, backupVBuckets, rolledBack)
	}
	bc.requireRestorable()
	run = bc.slowBackup()
	purge(400)
	bc.await(run)
	bc.create()
	bc.requireRestorable()

	t.Log("a flush during a backup, and between two")
	run = bc.slowBackup()
	bc.must("buckets", "flush", "orders", "--yes")
	bc.await(run)
	bc.put(places(defaultCollection, "k", 0, 300))
	assert.NotZero(t, bc.create().RolledBack)
	bc.requireRestorable()
	bc.must("buckets", "flush", "orders", "--yes")
	bc.put(places(defaultCollection, "k", 250, 600))
	assert.Equal(t, backupVBuckets, bc.create().RolledBack)
	bc.requireRestorable()
}

// killRepeatedly kills a command at random moments, and then lets it finish. It returns how often
// it was killed before it could exit.
func (bc *backupCluster) killRepeatedly(args ...string) (killed int) {
	for range 3 * *kills {
		run := bc.start("", append(args, "--rate", "512KiB/s")...)
		run.until(bc.t, "ing") // its first task
		realtime.Jitter(time.Duration(bc.rng.Int64N(int64(1500 * time.Millisecond))))
		_ = run.cmd.Process.Kill()
		if _, err := run.wait(); err == nil {
			break
		}
		killed++
	}
	return killed
}

func TestBackupsSurviveKillsAndNoticeDamage(t *testing.T) {
	bc := newBackupCluster(t, 2)
	bc.put(places(defaultCollection, "k", 0, 3000))
	run := bc.slowBackup()
	require.NoError(t, run.cmd.Process.Kill())
	_, err := run.wait()
	require.Error(t, err)
	_, err = bc.start("", "restore", "backups", "orders").wait()
	require.ErrorContains(t, err, "no complete backup")
	bc.put(places(defaultCollection, "k", 2900, 3100))
	assert.True(t, bc.create().Resumed)
	bc.requireRestorable()

	bc.put(places(defaultCollection, "k", 0, 3000))
	assert.NotZero(t, bc.killRepeatedly("create", "orders", "backups"))
	bc.remove(places(defaultCollection, "k", 0, 100))
	bc.create()
	want, bucket := bc.contents("orders"), bc.emptyBucket()
	assert.NotZero(t, bc.killRepeatedly("restore", "backups", bucket))
	done := bc.backup("restore", "backups", bucket)
	assert.Equal(t, len(want), done.Restored+done.Skipped["exists"])
	bc.requireSame(want, bc.contents(bucket))

	t.Log("a disk that takes no more")
	bc.put(places(defaultCollection, "k", 0, 3000))
	_, err = bc.start("ulimit -f 32;", "create", "orders", "backups").wait()
	require.ErrorContains(t, err, "file too large")
	bc.backup("check", "backups")
	assert.Equal(t, len(want), bc.backup("restore", "backups", bc.emptyBucket()).Restored)
	assert.True(t, bc.create().Resumed)

	t.Log("damaged files")
	path := filepath.Join("backups", "000001", "3.0.zst")
	whole, err := os.ReadFile(bc.path(path))
	require.NoError(t, err)
	flipped := bytes.Clone(whole)
	flipped[bc.rng.IntN(len(flipped))] ^= 1 << bc.rng.IntN(8)
	bucket = bc.emptyBucket()
	for _, damaged := range [][]byte{flipped, whole[:len(whole)/2], nil} {
		if require.NoError(t, os.Remove(bc.path(path))); damaged != nil {
			require.NoError(t, os.WriteFile(bc.path(path), damaged, 0o600))
		}
		for _, args := range [][]string{{"check", "backups"}, {"restore", "backups", bucket}} {
			_, err = bc.start("", args...).wait()
			require.ErrorContains(t, err, path)
		}
	}
	assert.Empty(t, bc.contents(bucket))
	require.NoError(t, os.WriteFile(bc.path(path), whole, 0o600))
	bc.requireRestorable()
}

// The commands are those of the runbook. The engine has to look on its disk, both for deletions and
// for newer documents.
func TestAccidentallyDeletedDocumentsCanBeRestored(t *testing.T) {
	for _, eviction := range []string{"value_only", "full_eviction"} {
		t.Run(eviction, func(t *testing.T) {
			bc := newBackupCluster(t, 2)
			bc.must("buckets", "delete", "orders", "--yes")
			bc.must("buckets", "create", "orders", "--vbuckets", "16", "--replicas", "1", "--eviction", eviction)
			bc.reconnect()
			mistake, changed := places(defaultCollection, "doc-", 0, 1000), places(defaultCollection, "doc-", 1000, 1100)
			bc.put(slices.Concat(mistake, changed, changed, changed, places(defaultCollection, "other", 0, 10)))
			before, err := bc.collection("orders", defaultCollection).Get("doc-1", nil)
			require.NoError(t, err)
			bc.create()
			bc.remove(changed)
			bc.put(changed)
			bc.remove(places(defaultCollection, "other", 0, 10))
			want := bc.contents("orders")
			bc.remove(mistake)
			bc.create()
			bc.evict(changed)

			done := bc.backup("restore", "backups", "orders", "--backup", "1", "--prefix", "doc-")
			assert.Equal(t, []int{1000, 100, 10}, []int{done.Restored, done.Skipped["exists"], done.Skipped["not_selected"]})
			bc.requireSame(want, bc.contents("orders"))
			_, err = bc.collection("orders", defaultCollection).Replace("doc-1", content{}, &gocb.ReplaceOptions{Cas: before.Cas()})
			require.ErrorIs(t, err, gocb.ErrCasMismatch)
		})
	}
}

// evict makes real engines drop documents from memory.
func (bc *backupCluster) evict(all []place) {
	const evictKey = 0x93
	evicted := 0
	bc.onActives("orders", func(node *kv.Client, vb uint16) error {
		for _, p := range all {
			answer, err := node.Do(bc.t.Context(), &mcbp.Packet{Opcode: evictKey, VBucket: vb, Key: []byte(p.key)})
			if err != nil {
				return err
			}
			if answer.Status() == mcbp.StatusSuccess {
				evicted++
			}
		}
		return nil
	})
	if *engine != "" {
		require.GreaterOrEqual(bc.t, evicted, len(all))
	}
}

func TestBackupsNeedOnlyTheirRoles(t *testing.T) {
	h := startHosts(t)
	h.run("set", "orders", "first", "1", "--config", "cluster/n0/cluster.yaml")
	h.must("buckets", "create", "copy", "--vbuckets", "4")
	as := func(role string, args ...string) (string, error) {
		login := h.user("add", strings.NewReplacer(":", "-", "*", "all").Replace(role)+args[0], "--role", role)
		t.Setenv("SHEARPIN_PASSWORD", login.Password)
		return h.try(append(append([]string{"backup"}, args...), "--node", h.endpoint(0, login).Addr,
			"--ca", "cluster/n0/ca.pem", "--user", login.User)...)
	}
	output, err := as("data_reader:orders", "create", "orders", "backups")
	require.Error(t, err, output)
	assert.Contains(t, output, "no access")
	output, err = as("data_dcp_reader:orders", "create", "orders", "backups")
	require.NoError(t, err, output)
	output, err = as("data_dcp_reader:*", "create", "orders", "backups")
	require.NoError(t, err, output)
	assert.Contains(t, output, "incremental")
	output, err = as("data_dcp_reader:copy", "restore", "backups", "copy")
	require.Error(t, err, output)
	assert.Contains(t, output, "no access")
	output, err = as("bucket_full_access:copy", "restore", "backups", "copy")
	require.NoError(t, err, output)
	assert.Contains(t, output, "restored 1 documents")

	admin := h.user("add", "admin", "--role", "scope_admin:orders")
	require.NoError(t, h.sdk(admin).CollectionsV2().CreateCollection("_default", "more", nil, nil))
	h.run("backup", "create", "orders", "backups", "--config", "cluster/n0/cluster.yaml")
	output, err = as("bucket_full_access:*", "restore", "backups", "copy")
	require.NoError(t, err, output)
	assert.Regexp(t, "left out the collection _default.more.*may not create", output)
	h.run("backup", "restore", "backups", "copy", "--config", "cluster/n0/cluster.yaml")
}
