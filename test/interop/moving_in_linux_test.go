package interop

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/kv"
)

var movedDocuments = flag.Int("move.documents", 200, "how many documents of 1 KiB are moved in")

// couchbaseManifest has the system scope as ns_server creates it.
const couchbaseManifest = `{"uid":"5","scopes":[
	{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"}]},
	{"name":"_system","uid":"8","collections":[{"name":"_mobile","uid":"8","maxTTL":0},{"name":"_query","uid":"9","maxTTL":0}]},
	{"name":"shop","uid":"9","collections":[{"name":"carts","uid":"a","maxTTL":7200},{"name":"goes","uid":"b"}]},
	{"name":"empty","uid":"a","collections":[]}]}`

// startSite starts a cluster with TLS, and connects an SDK with the cluster's own login.
func startSite(t *testing.T, vbuckets int) (*hosts, *backupCluster) {
	h := initHosts(newEmptyCluster(t), 2, 1, "vbuckets: 1024", fmt.Sprint("vbuckets: ", vbuckets))
	h.start()
	login := h.clusterLogin()
	sdk, err := gocb.Connect("couchbases://"+h.endpoint(0, login).Addr, gocb.ClusterOptions{
		Username: login.User, Password: login.Password, Transcoder: rawTranscoder{},
		SecurityConfig: gocb.SecurityConfig{TLSRootCAs: h.trusted},
		TimeoutsConfig: gocb.TimeoutsConfig{KVTimeout: time.Minute, ConnectTimeout: testTimeout},
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = sdk.Close(nil) })
	return h, &backupCluster{processCluster: h.processCluster, sdk: sdk, written: map[place]bool{}}
}

// The manual's commands are run with another address and login. A second cluster stands in for
// Couchbase Server.
func TestMovingInAndBackAsInTheManual(t *testing.T) {
	theirs, source := startSite(t, 32)
	login := theirs.clusterLogin()
	ours, target := startSite(t, 16)
	page, err := os.ReadFile("../../docs/moving-in.md")
	require.NoError(t, err)
	blocks := regexp.MustCompile("(?s)```\n(.*?)```").FindAllStringSubmatch(strings.NewReplacer(
		"cb1:11207", theirs.endpoint(0, login).Addr, "couchbase.pem", theirs.path("cluster/n0/ca.pem"), "--user mover", "--user "+login.User,
	).Replace(string(page)), -1)
	const copyAll, catchUp, moveBack = 0, 1, 2
	require.Len(t, blocks, 3)
	follow := func(block int) error {
		var progress strings.Builder
		shell := exec.CommandContext(t.Context(), "sh", "-ec", blocks[block][1])
		shell.Dir = ours.path("cluster/n0")
		shell.Env = append(os.Environ(), "SHEARPIN_PASSWORD="+login.Password, "PATH="+ours.dir+":"+os.Getenv("PATH"))
		shell.Stderr = &progress
		began := time.Now()
		out, err := shell.Output()
		if err != nil {
			return fmt.Errorf("%w: %s%s", err, out, &progress)
		}
		t.Logf("%v:\n%s", time.Since(began).Round(time.Millisecond), out)
		return nil
	}

	for i := range theirs.engines {
		node, err := kv.Connect(t.Context(), theirs.endpoint(i, login), "orders")
		require.NoError(t, err)
		require.NoError(t, node.SetManifest(t.Context(), kv.Manifest{Text: []byte(couchbaseManifest)}))
		require.NoError(t, node.Close())
	}
	source.put(places(defaultCollection, "k", 0, *movedDocuments))
	for _, name := range []string{"_system._mobile", "shop.carts", "shop.goes"} {
		source.put(places(name, "k", 0, 10))
	}
	stopWriter := source.keepWriting(places(defaultCollection, "hot", 0, 50))
	require.NoError(t, follow(copyAll))
	source.remove(places(defaultCollection, "k", 0, 20))
	require.NoError(t, follow(catchUp))

	require.NoError(t, source.sdk.Bucket("orders").CollectionsV2().DropCollection("shop", "goes", nil))
	maps.DeleteFunc(source.written, func(p place, _ bool) bool { return p.collection == "shop.goes" })

	// An expiration in the new bucket must not count as a client's change. For that, the document
	// has to outlive the catch-up that copies it.
	brief := place{defaultCollection, "k20"}
	for ttl := 2 * time.Second; ; ttl *= 2 {
		_, err := source.collection("orders", brief.collection).Upsert(brief.key, content{value: "1"}, &gocb.UpsertOptions{Expiry: ttl})
		require.NoError(t, err)
		require.NoError(t, follow(catchUp))
		if target.has(brief) {
			break
		}
		require.Less(t, ttl, time.Minute, "the document never arrives")
	}
	ours.eventually("the document has expired", func() error {
		if target.has(brief) || source.has(brief) {
			return errors.New("it exists")
		}
		return nil
	})
	source.put(places(defaultCollection, "k", 100, 200))
	stopWriter()
	t.Log("the writers pause")
	require.NoError(t, follow(catchUp))
	target.written = source.written
	source.requireSame(source.contents("orders"), target.contents("orders"))
	assert.ElementsMatch(t, source.collectionNames(), target.collectionNames())

	target.put(places(defaultCollection, "k", 10, 30))
	target.remove(places(defaultCollection, "k", 30, 40))
	switched := target.contents("orders")
	require.ErrorContains(t, follow(catchUp), "clients have written to it")
	theirs.must("buckets", "flush", "orders", "--yes")
	require.NoError(t, follow(moveBack))
	source.requireSame(switched, source.contents("orders"))
}

func (bc *backupCluster) has(p place) bool {
	_, err := bc.collection("orders", p.collection).Get(p.key, nil)
	if err != nil {
		require.ErrorIs(bc.t, err, gocb.ErrDocumentNotFound)
	}
	return err == nil
}

// keepWriting overwrites documents in turn, until stop is called.
func (bc *backupCluster) keepWriting(hot []place) (stop func()) {
	bc.put(hot)
	ctx, cancel := context.WithCancel(bc.t.Context())
	var writer errgroup.Group
	writer.Go(func() (err error) {
		ticks := time.NewTicker(10 * time.Millisecond)
		defer ticks.Stop()
		for i := 0; ctx.Err() == nil && err == nil; i++ {
			p := hot[i%len(hot)]
			_, err = bc.collection("orders", p.collection).Upsert(p.key, content{value: fmt.Sprint(i)}, nil)
			<-ticks.C
		}
		return err
	})
	return func() {
		cancel()
		require.NoError(bc.t, writer.Wait())
	}
}

// collectionNames lists the scopes of orders, and its collections with their maxTTL.
func (bc *backupCluster) collectionNames() (names []string) {
	scopes, err := bc.sdk.Bucket("orders").CollectionsV2().GetAllScopes(nil)
	require.NoError(bc.t, err)
	for _, s := range scopes {
		names = append(names, s.Name)
		for _, c := range s.Collections {
			names = append(names, fmt.Sprint(s.Name, ".", c.Name, " ", c.MaxExpiry))
		}
	}
	return names
}
