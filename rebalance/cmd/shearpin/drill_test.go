package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/test/engine/daemon"
)

var realEngine = flag.String("engine", "", "run the tests of recoveries on real engines: the path of their daemon, memcached")

// recoveryCluster is a cluster whose operator practises recoveries. The manager and the commands
// run in this process, and so do the nodes unless they are real engines.
type recoveryCluster struct {
	t *testing.T
	// dir has cluster.yaml and the store. backups is the folder of create-cluster.
	dir, backups string
	nodes        []*drillNode
	// named counts the nodes that have ever been started.
	named   int
	manager *serve.Manager
}

type drillNode struct {
	name, addr string
	daemon     *daemon.Node
	// stop ends the engine cleanly. It is nil unless the engine runs.
	stop func()
	// kill ends the running engine as a crash does.
	kill func()
}

// newRecoveryCluster starts a cluster without buckets.
func newRecoveryCluster(t *testing.T, nodes int) *recoveryCluster {
	t.Helper()
	rc := &recoveryCluster{t: t, dir: shortDir(t)}
	rc.backups = filepath.Join(rc.dir, "backups")
	t.Cleanup(rc.stopAll)
	for range nodes {
		rc.newNode()
	}
	rc.configure()
	rc.startManager()
	rc.healthy()
	return rc
}

// successor stops all machines permanently, and returns a new cluster that has their backups.
func (rc *recoveryCluster) successor(nodes int) *recoveryCluster {
	rc.stopAll()
	next := newRecoveryCluster(rc.t, nodes)
	next.backups = rc.backups
	return next
}

func (rc *recoveryCluster) login() (c kv.Credentials) {
	if *realEngine != "" {
		c = kv.Credentials{User: daemon.User, Password: "password"}
	}
	return c
}

func (rc *recoveryCluster) newNode() *drillNode {
	addr, err := daemon.FreeAddress(rc.t.Context())
	require.NoError(rc.t, err)
	n := &drillNode{name: fmt.Sprint("n", rc.named), addr: addr}
	rc.nodes, rc.named = append(rc.nodes, n), rc.named+1
	if *realEngine != "" {
		n.daemon, err = daemon.Prepare(rc.t.Context(), daemon.Options{
			Shearpin: "shearpin", Program: *realEngine, Dir: filepath.Join(rc.dir, n.name), Addr: addr, Password: rc.login().Password,
		})
		require.NoError(rc.t, err)
	}
	rc.startNode(n)
	return n
}

func (rc *recoveryCluster) startNode(n *drillNode) {
	if n.daemon == nil {
		var node *kvnode.Node
		var err error
		require.Eventually(rc.t, func() bool { // a command that another test is starting holds a closed listener open until its exec
			node, err = kvnode.Start(kvnode.Options{
				Name: n.name, Addr: n.addr, Dir: filepath.Join(rc.dir, n.name), DiskNoSync: true, BucketsOnDemand: true,
			})
			return !errors.Is(err, syscall.EADDRINUSE)
		}, within, time.Millisecond)
		require.NoError(rc.t, err)
		n.stop = func() { assert.NoError(rc.t, node.Close()) }
		n.kill = func() { node.Kill(); rc.stopNodes(n) }
		return
	}
	require.NoError(rc.t, os.RemoveAll(n.daemon.Ready))
	process := exec.Command(n.daemon.Command[0], n.daemon.Command[1:]...)
	require.NoError(rc.t, process.Start())
	n.stop = func() { assert.NoError(rc.t, errors.Join(process.Process.Signal(syscall.SIGTERM), process.Wait())) }
	n.kill = func() {
		n.stop = nil
		require.NoError(rc.t, process.Process.Kill())
		require.ErrorContains(rc.t, process.Wait(), "killed")
	}
	require.Eventually(rc.t, func() bool {
		text, err := os.ReadFile(n.daemon.Ready)
		return err == nil && len(text) > 0
	}, within, slow, "the engine does not start")
}

func (rc *recoveryCluster) stopNodes(nodes ...*drillNode) {
	var stopping sync.WaitGroup
	for _, n := range nodes {
		if n.stop != nil {
			stopping.Go(n.stop)
			n.stop = nil
		}
	}
	stopping.Wait()
}

func (rc *recoveryCluster) path(name string) string { return filepath.Join(rc.dir, name) }

func (rc *recoveryCluster) configure() {
	text := "store: s.db\ncontrol: {socket: c.sock}\nnodes:\n"
	for _, n := range rc.nodes {
		text += fmt.Sprintf("  - {name: %s, addr: %q}\n", n.name, n.addr)
	}
	if c := rc.login(); c.User != "" {
		text += fmt.Sprintf("credentials: {user: %q, password: %q}\n", c.User, c.Password)
	}
	require.NoError(rc.t, os.WriteFile(rc.path("cluster.yaml"), []byte(text), 0o600))
}

func (rc *recoveryCluster) startManager() {
	settings, err := config.Load(rc.path("cluster.yaml"))
	require.NoError(rc.t, err)
	log := slog.New(slog.DiscardHandler)
	if os.Getenv("SHEARPIN_TEST_LOG") != "" {
		log = slog.New(slog.NewTextHandler(rc.t.Output(), nil))
	}
	rc.manager, err = serve.Start(rc.t.Context(), settings, log, nil)
	require.NoError(rc.t, err)
}

func (rc *recoveryCluster) stopManager() {
	if rc.manager != nil {
		ctx, cancel := context.WithTimeout(context.Background(), within)
		defer cancel()
		assert.NoError(rc.t, rc.manager.Close(ctx))
		rc.manager = nil
	}
}

func (rc *recoveryCluster) stopAll() {
	rc.stopManager()
	rc.stopNodes(rc.nodes...)
}

// restartAll restarts the manager and all engines, which then only have their persisted state.
func (rc *recoveryCluster) restartAll() {
	rc.t.Log("everything restarts")
	collections := map[string]map[string]int64{}
	for name := range rc.buckets() {
		collections[name] = rc.collections(name)
	}
	rc.stopAll()
	for _, n := range rc.nodes {
		rc.startNode(n)
	}
	rc.startManager()
	rc.healthy()
	for name, before := range collections { // the newest are not in the store yet, but must be back before the manager's regular check
		require.Eventually(rc.t, func() bool { return maps.Equal(before, rc.collections(name)) },
			publish.AnnounceInterval/2, slow, "%s had %v", name, before)
	}
}

// loseNodes destroys machines, and continues without them until the vbuckets that only they had are
// recreated.
func (rc *recoveryCluster) loseNodes(lost ...*drillNode) {
	rc.stopNodes(lost...)
	rc.nodes = slices.DeleteFunc(slices.Clone(rc.nodes), func(n *drillNode) bool { return slices.Contains(lost, n) })
	var names []string
	for _, n := range lost {
		names = append(names, n.name)
	}
	rc.run("failover %s --allow-unsafe", strings.Join(names, " "))
	for _, name := range names {
		n := rc.newNode()
		rc.run("nodes remove %s --allow-loss", name)
		rc.run("nodes add %s=%s", n.name, n.addr)
	}
	rc.configure()
	rc.run("rebalance --allow-loss")
	rc.healthy()
}

// restoreStore replaces the store with a backup. The manager stays stopped.
func (rc *recoveryCluster) restoreStore(backup string) {
	rc.stopManager()
	require.NoError(rc.t, os.Remove(rc.path("s.db")))
	rc.run("store restore %s", backup)
}

// transcript is the output of a command. Once the output contains the field when, it calls the
// field then.
type transcript struct {
	log

	when string
	then func(interrupt chan<- os.Signal)
	// signals go to the command.
	signals chan os.Signal
}

func (s *transcript) Write(p []byte) (int, error) {
	n, err := s.log.Write(p)
	if s.when != "" && strings.Contains(string(p), s.when) {
		s.when = ""
		s.then(s.signals)
	}
	return n, err
}

func (rc *recoveryCluster) enter(out *transcript, format string, args ...any) (printed string, status int) {
	rc.t.Helper()
	line := fmt.Sprintf(format, args...)
	words := strings.Fields(line)
	if !strings.HasPrefix(line, "backup check") {
		words = append(words, "--config", rc.path("cluster.yaml"))
	}
	out.signals = make(chan os.Signal, 1)
	status = run(words, streams{in: strings.NewReader(""), out: out, err: out, signals: out.signals})
	rc.t.Logf("$ shearpin %s\n%s", line, out)
	return out.String(), status
}

// run enters a command that must succeed, and returns its output.
func (rc *recoveryCluster) run(format string, args ...any) string {
	rc.t.Helper()
	printed, status := rc.enter(new(transcript), format, args...)
	require.Equal(rc.t, exitComplete, status)
	return printed
}

// fails enters a command that must fail, and returns its output.
func (rc *recoveryCluster) fails(format string, args ...any) string {
	rc.t.Helper()
	printed, status := rc.enter(new(transcript), format, args...)
	require.Equal(rc.t, exitFailed, status)
	return printed
}

func (rc *recoveryCluster) healthy() {
	rc.t.Helper()
	rc.run("wait --healthy --idle --timeout 2m")
}

// advised returns the commands in a text that begin with some words, without "shearpin".
func advised(text, words string) (commands []string) {
	for _, found := range regexp.MustCompile(`:  shearpin (`+words+`.*)`).FindAllStringSubmatch(text, -1) {
		commands = append(commands, found[1])
	}
	return commands
}

// follow enters the command of some advice, which a text must have.
func (rc *recoveryCluster) follow(text string, way advice.Advice) {
	rc.t.Helper()
	require.Contains(rc.t, text, way.String())
	rc.run("%s", strings.TrimPrefix(way.Command, "shearpin "))
}

// restoreEmptied enters the restores that the status advises for a bucket.
func (rc *recoveryCluster) restoreEmptied(bucket string) {
	rc.t.Helper()
	for _, command := range advised(rc.run("status"), "backup restore FOLDER "+bucket+" ") {
		rc.run("%s", strings.Replace(command, "FOLDER", rc.folder(bucket), 1))
	}
}

func (rc *recoveryCluster) folder(bucket string) string {
	return filepath.Join(rc.backups, "buckets", bucket)
}

func (rc *recoveryCluster) uuid() string {
	var status rebalance.Status
	ask(rc.t, rc.manager.Socket(), "/status", &status)
	return status.Cluster.UUID
}

func (rc *recoveryCluster) buckets() map[string]rebalance.BucketStatus {
	var status rebalance.Status
	ask(rc.t, rc.manager.Socket(), "/status", &status)
	all := map[string]rebalance.BucketStatus{}
	for _, b := range status.Buckets {
		all[b.Name] = b
	}
	return all
}

// onNodes calls f with a connection to a bucket on each node.
func (rc *recoveryCluster) onNodes(bucket string, f func(node *kv.Client)) {
	for _, n := range rc.nodes {
		node, err := kv.Connect(rc.t.Context(), kv.Endpoint{Node: n.name, Addr: n.addr, Credentials: rc.login()}, bucket)
		require.NoError(rc.t, err)
		f(node)
		require.NoError(rc.t, node.Close())
	}
}

// stat returns the distinct values that the nodes report for a statistic of a bucket.
func (rc *recoveryCluster) stat(bucket, group, name string) (values []string) {
	rc.onNodes(bucket, func(node *kv.Client) {
		require.NoError(rc.t, node.Stats(rc.t.Context(), group, func(key, value string) {
			if key == name && !slices.Contains(values, value) {
				values = append(values, value)
			}
		}))
	})
	return values
}

// drillManifest lists the collections of a bucket. All are in the default scope.
type drillManifest struct {
	UID    string `json:"uid"`
	Scopes [1]struct {
		Name        string            `json:"name"`
		UID         string            `json:"uid"`
		Collections []drillCollection `json:"collections"`
	} `json:"scopes"`
}

type drillCollection struct {
	Name   string `json:"name"`
	UID    string `json:"uid"`
	MaxTTL int64  `json:"maxTTL,omitempty"`
}

func (rc *recoveryCluster) manifest(bucket string) (m drillManifest, uid uint64) {
	var newest kv.Manifest
	rc.onNodes(bucket, func(node *kv.Client) {
		its, err := node.Manifest(rc.t.Context())
		require.NoError(rc.t, err)
		if its.UID >= newest.UID {
			newest = its
		}
	})
	require.NoError(rc.t, json.Unmarshal(newest.Text, &m))
	return m, newest.UID
}

// collections returns the maxTTL of each collection.
func (rc *recoveryCluster) collections(bucket string) map[string]int64 {
	m, _ := rc.manifest(bucket)
	all := map[string]int64{}
	for _, c := range m.Scopes[0].Collections {
		all[c.Name] = c.MaxTTL
	}
	return all
}

// dropped is the maxTTL with which setCollection drops a collection.
const dropped = -1

// setCollection creates, edits or drops a collection.
func (rc *recoveryCluster) setCollection(bucket, name string, maxTTL int64) {
	rc.t.Logf("the collection %s of %s gets the maxTTL %d", name, bucket, maxTTL)
	m, uid := rc.manifest(bucket)
	all, changed := &m.Scopes[0].Collections, drillCollection{name, strconv.FormatUint(uid+8, 16), maxTTL}
	if at := slices.IndexFunc(*all, func(c drillCollection) bool { return c.Name == name }); at >= 0 {
		changed.UID = (*all)[at].UID
		*all = slices.Delete(*all, at, at+1)
	}
	if m.UID = strconv.FormatUint(uid+1, 16); maxTTL != dropped {
		*all = append(*all, changed)
	}
	text, err := json.Marshal(m)
	require.NoError(rc.t, err)
	rc.onNodes(bucket, func(node *kv.Client) {
		require.NoError(rc.t, node.SetManifest(rc.t.Context(), kv.Manifest{Text: text}))
	})
}

// place is where a document is in a bucket.
type place struct{ collection, key string }

// version is the content of a document. Its expiry is in Unix seconds, or 0.
type version struct {
	value  string
	expiry int64
}

// send sends a request for each document. Each request must succeed or report a missing document.
func (rc *recoveryCluster) send(bucket string, places []place, request func(place) mcbp.Packet) (answers []mcbp.Frame) {
	options := route.Options{Bucket: bucket, Credentials: rc.login(), Timeout: within}
	for _, n := range rc.nodes {
		options.Seeds = append(options.Seeds, n.addr)
	}
	routes := route.New(options, mcbp.FeatureXerror, mcbp.FeatureCollections)
	defer routes.Close()
	ids := map[string]uint64{}
	collections, _ := rc.manifest(bucket)
	for _, c := range collections.Scopes[0].Collections {
		ids[c.Name], _ = strconv.ParseUint(c.UID, 16, 32)
	}
	for some := range slices.Chunk(places, 1000) {
		var got []mcbp.Frame
		try := func(c *assert.CollectT) {
			m, err := routes.Newest(rc.t.Context())
			require.NoError(c, err)
			requests := make([]mcbp.Packet, len(some))
			for i, p := range some {
				requests[i] = request(p)
				requests[i].VBucket, requests[i].Key = m.VBucketOf(p.key),
					append(mcbp.AppendCollectionID(nil, uint32(ids[p.collection])), p.key...)
			}
			got, err = routes.Send(rc.t.Context(), m, 0, requests)
			require.NoError(c, err)
			for _, answer := range got {
				require.Contains(c, []mcbp.Status{mcbp.StatusSuccess, mcbp.StatusKeyNotFound}, answer.Status())
			}
		}
		require.EventuallyWithT(rc.t, try, within, slow)
		answers = append(answers, got...)
	}
	return answers
}

func sortedPlaces(documents map[place]version) []place {
	return slices.SortedFunc(maps.Keys(documents), func(a, b place) int {
		return cmp.Or(cmp.Compare(a.collection, b.collection), cmp.Compare(a.key, b.key))
	})
}

func (rc *recoveryCluster) write(bucket string, documents map[place]version) {
	rc.send(bucket, sortedPlaces(documents), func(p place) mcbp.Packet {
		extras := binary.BigEndian.AppendUint32(make([]byte, 4), uint32(documents[p].expiry))
		return mcbp.Packet{Opcode: mcbp.OpSet, Extras: extras, Value: []byte(documents[p].value)}
	})
}

// fill writes documents that never expire, and returns them.
func (rc *recoveryCluster) fill(bucket, collection, prefix string, count, size int) map[place]version {
	documents, value := map[place]version{}, strings.Repeat("v", size)
	for i := range count {
		documents[place{collection, fmt.Sprint(prefix, i)}] = version{value: value}
	}
	rc.write(bucket, documents)
	return documents
}

// read returns those of some documents that exist.
func (rc *recoveryCluster) read(bucket string, places []place) map[place]version {
	values := rc.send(bucket, places, func(place) mcbp.Packet { return mcbp.Packet{Opcode: mcbp.OpGet} })
	metadata := rc.send(bucket, places, func(place) mcbp.Packet { return mcbp.Packet{Opcode: mcbp.OpGetMeta} })
	found := map[place]version{}
	for i, p := range places {
		if values[i].Status() == mcbp.StatusSuccess {
			found[p] = version{string(values[i].Value()), int64(binary.BigEndian.Uint32(metadata[i].Extras()[8:]))}
		}
	}
	return found
}

func (rc *recoveryCluster) requireDocuments(bucket string, want map[place]version) {
	rc.t.Helper()
	found := rc.read(bucket, sortedPlaces(want))
	require.True(rc.t, maps.Equal(want, found), "%s has %d of %d documents, or their values or expiries differ",
		bucket, len(found), len(want))
}
