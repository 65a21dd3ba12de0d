package hosts

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// collectionChanger is an application that keeps creating collections, and drops most of them
// again a few seconds later.
type collectionChanger struct {
	*busyCluster
	bucket *gocb.Bucket
	stop   func()

	guard sync.Mutex
	// exists has the last acknowledged change of each collection. It lacks the collections whose
	// last change has failed, because that change may have taken effect all the same.
	exists  map[string]bool
	changes int
}

func (c *busyCluster) changeCollections() *collectionChanger {
	const user = "designer"
	output := c.hosts[0].shearpin("users add " + user + " --role scope_admin:orders --role data_reader:orders --role data_writer:orders")
	cluster, err := gocb.Connect(c.seeds, gocb.ClusterOptions{
		Username: user, Password: regexp.MustCompile(`\b[A-Z2-7]{26}\b`).FindString(output),
		SecurityConfig:       gocb.SecurityConfig{TLSRootCAs: c.trustedCAs()},
		TimeoutsConfig:       gocb.TimeoutsConfig{KVTimeout: time.Minute, ManagementTimeout: 10 * time.Second},
		CircuitBreakerConfig: gocb.CircuitBreakerConfig{Disabled: true},
	})
	require.NoError(c.t, err)
	ctx, cancel := context.WithCancel(c.test.Context())
	var running sync.WaitGroup
	a := &collectionChanger{
		busyCluster: c, bucket: cluster.Bucket("orders"), exists: map[string]bool{}, stop: func() { cancel(); running.Wait() },
	}
	running.Go(func() { a.keepChanging(ctx) })
	c.test.Cleanup(func() { a.stop(); _ = cluster.Close(nil) })
	a.awaitChanges(10)
	return a
}

func (a *collectionChanger) keepChanging(ctx context.Context) {
	const lifetime, keptEvery = 4, 10
	manager := a.bucket.CollectionsV2()
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for n := 0; ctx.Err() == nil; n++ {
		name := fmt.Sprint("made", n)
		a.record(name, true, manager.CreateCollection("_default", name, nil, nil))
		if old := n - lifetime; old >= 0 && old%keptEvery != 0 {
			name = fmt.Sprint("made", old)
			a.record(name, false, manager.DropCollection("_default", name, nil))
		}
		<-ticker.C
	}
}

func (a *collectionChanger) record(name string, exists bool, err error) {
	a.guard.Lock()
	defer a.guard.Unlock()
	delete(a.exists, name)
	if err == nil {
		a.exists[name] = exists
		a.changes++
	}
}

// recordRestored records the collections that a restore of documents says it has created, and
// returns its output. A restore creates what its backup has, even if it has been dropped since.
func (a *collectionChanger) recordRestored(output string) string {
	created := regexp.MustCompile(`created collections: .*`).FindString(output)
	for _, name := range regexp.MustCompile(`made\d+`).FindAllString(created, -1) {
		a.record(name, true, nil)
	}
	return output
}

func (a *collectionChanger) acknowledgedChanges() (exists map[string]bool, count int) {
	a.guard.Lock()
	defer a.guard.Unlock()
	return maps.Clone(a.exists), a.changes
}

// awaitChanges waits until count more changes are acknowledged.
func (a *collectionChanger) awaitChanges(count int) {
	_, before := a.acknowledgedChanges()
	a.eventually(func(t *assert.CollectT) {
		_, now := a.acknowledgedChanges()
		assert.GreaterOrEqual(t, now, before+count, "the collections can't be changed")
	})
}

// requireChanges stops the application once its changes work again. It requires that all
// acknowledged changes have stayed, and that the engines on hosts have never crashed.
func (a *collectionChanger) requireChanges(hosts ...*host) {
	a.awaitChanges(10)
	a.stop()
	wanted, changes := a.acknowledgedChanges()
	scopes, err := a.bucket.CollectionsV2().GetAllScopes(nil)
	require.NoError(a.t, err)
	require.Len(a.t, scopes, 1)
	listed := map[string]bool{}
	for _, collection := range scopes[0].Collections {
		listed[collection.Name] = true
	}
	for name, exists := range wanted {
		require.Equal(a.t, exists, listed[name], "whether %s exists", name)
		for i := 0; exists && i < 10; i++ { // enough keys to reach all nodes
			_, err := a.bucket.Collection(name).Upsert(fmt.Sprint("key", i), i, nil)
			require.NoError(a.t, err, name)
		}
	}
	a.run("shearpin wait --healthy; shearpin verify orders")
	for _, h := range hosts {
		assert.NotRegexp(a.t, "code=(dumped|killed)", h.run("journalctl -u shearpin-engine"), h.node())
	}
	a.t.Logf("%d changes of collections were acknowledged, and none was undone", changes)
}

// The backup has collections that are dropped later, and lacks others. One engine misses drops of
// both kinds, and still has those collections when the store is restored.
func TestALostStoreIsRestoredWhileCollectionsChange(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	application := c.changeCollections()
	c.runbook("A lost store", "", func() {
		c.run("shearpin store backup shearpin.backup")
		application.awaitChanges(4)
		c.run("shearpin maintenance on --for 1h --reason 'no failover'")
		c.hosts[1].run("systemctl stop shearpin-engine")
		application.awaitChanges(20)
		for _, h := range c.hosts[1:] {
			h.run("systemctl stop shearpin-etcd; rm -r /var/lib/shearpin-etcd/member")
		}
		c.awaitStatus("the store is unavailable")
		c.hosts[1].run("systemctl start shearpin-engine")
	})
	application.requireChanges(c.hosts...)
}
