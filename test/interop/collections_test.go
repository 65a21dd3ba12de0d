package interop

import (
	"fmt"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/couchbase/gocbcore/v10"
	"github.com/couchbase/gocbcore/v10/memd"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Applications create, list, use and drop collections, and rebalances keep their documents.
func TestTheSDKManagesCollections(t *testing.T) {
	w := newWorld(t)
	bucket := w.sdkBucket()
	manager := bucket.CollectionsV2()
	require.NoError(t, manager.CreateScope("shop", nil))
	require.NoError(t, manager.CreateCollection("shop", "half%off", nil, nil))
	require.NoError(t, manager.CreateCollection("_default", "orders", &gocb.CreateCollectionSettings{MaxExpiry: time.Hour}, nil))
	require.ErrorIs(t, manager.CreateScope("shop", nil), gocb.ErrScopeExists)
	require.ErrorIs(t, manager.CreateCollection("shop", "half%off", nil, nil), gocb.ErrCollectionExists)
	require.ErrorIs(t, manager.CreateCollection("mall", "x", nil, nil), gocb.ErrScopeNotFound)
	require.ErrorIs(t, manager.CreateCollection("shop", "_x", nil, nil), gocb.ErrInvalidArgument)
	require.ErrorIs(t, manager.DropCollection("shop", "none", nil), gocb.ErrCollectionNotFound)
	scopes, err := manager.GetAllScopes(nil)
	require.NoError(t, err)
	listed := map[string]time.Duration{}
	for _, s := range scopes {
		for _, c := range s.Collections {
			listed[s.Name+"."+c.Name] = c.MaxExpiry
		}
	}
	assert.Equal(t, map[string]time.Duration{"_default._default": 0, "_default.orders": time.Hour, "shop.half%off": 0}, listed)

	const documents = 300
	collections := []*gocb.Collection{bucket.DefaultCollection(), bucket.Collection("orders"), bucket.Scope("shop").Collection("half%off")}
	for at, c := range collections {
		for i := range documents {
			_, err := c.Upsert(fmt.Sprintf("k%d", i), at, nil)
			require.NoError(t, err)
		}
	}
	w.rebalance()
	for at, c := range collections {
		for i := range documents {
			r, err := c.Get(fmt.Sprintf("k%d", i), nil)
			require.NoError(t, err)
			var found int
			require.NoError(t, r.Content(&found))
			require.Equal(t, at, found, "a document of this collection")
		}
	}

	require.NoError(t, manager.DropScope("shop", nil))
	_, err = collections[2].Get("k0", &gocb.GetOptions{Timeout: time.Second})
	require.Error(t, err)
	_, err = collections[1].Get("k0", nil)
	require.NoError(t, err)
	require.NoError(t, manager.DropCollection("_default", "orders", nil))
	scopes, err = manager.GetAllScopes(nil)
	require.NoError(t, err)
	require.Len(t, scopes, 1)
	require.Len(t, scopes[0].Collections, 1)
}

// Applications may create and drop collections at any time, also of a vbucket that is just moving.
func TestCollectionsChangeWhileVBucketsMove(t *testing.T) {
	w := newWorld(t)
	bucket := w.sdkBucket()
	manager := bucket.CollectionsV2()
	moved := make(chan struct{})
	var names []string
	changed := make(chan error, 1)
	go func() {
		changed <- func() error {
			for round := 0; ; round++ {
				select {
				case <-moved:
					return nil
				default:
				}
				name := fmt.Sprintf("c%d", round)
				if err := manager.CreateCollection("_default", name, nil, nil); err != nil {
					return err
				}
				for i := range 20 {
					if _, err := bucket.Collection(name).Upsert(fmt.Sprintf("k%d", i), round, nil); err != nil {
						return fmt.Errorf("write to %s: %w", name, err)
					}
				}
				if round%3 == 0 {
					if err := manager.DropCollection("_default", name, nil); err != nil {
						return err
					}
					continue
				}
				names = append(names, name)
			}
		}()
	}()
	w.rebalance()
	close(moved)
	require.NoError(t, <-changed)
	require.NotEmpty(t, names)
	for _, name := range names {
		for i := range 20 {
			r, err := bucket.Collection(name).Get(fmt.Sprintf("k%d", i), nil)
			require.NoError(t, err, "%s: k%d", name, i)
			var round int
			require.NoError(t, r.Content(&round))
			require.Equal(t, name, fmt.Sprintf("c%d", round))
		}
	}
	scopes, err := manager.GetAllScopes(nil)
	require.NoError(t, err)
	require.Len(t, scopes[0].Collections, 1+len(names), "the others were dropped")
}

// collectionWatch is a DCP stream of one collection, as text.
type collectionWatch struct {
	gocbcore.StreamObserver // for events that must not arrive
	seen                    chan string
}

func (c collectionWatch) SnapshotMarker(gocbcore.DcpSnapshotMarker) {}
func (c collectionWatch) SeqNoAdvanced(gocbcore.DcpSeqNoAdvanced)   {}
func (c collectionWatch) End(gocbcore.DcpStreamEnd, error)          { c.seen <- "end" }

func (c collectionWatch) Mutation(m gocbcore.DcpMutation) {
	c.seen <- fmt.Sprintf("%s in %d", m.Key, m.CollectionID)
}

func (c collectionWatch) CreateCollection(m gocbcore.DcpCollectionCreation) {
	c.seen <- fmt.Sprintf("create %s %d", m.Key, m.CollectionID)
}

func (c collectionWatch) DeleteCollection(m gocbcore.DcpCollectionDeletion) {
	c.seen <- fmt.Sprintf("drop %d", m.CollectionID)
}

func TestTheDCPAgentOfGocbcoreFollowsACollection(t *testing.T) {
	w := newWorld(t)
	bucket := w.sdkBucket()
	manager := bucket.CollectionsV2()
	for _, name := range []string{"one", "other"} {
		require.NoError(t, manager.CreateCollection("_default", name, nil, nil))
		_, err := bucket.Collection(name).Upsert("k", 1, nil)
		require.NoError(t, err)
	}
	watch := collectionWatch{seen: make(chan string, 8)}
	opened := make(chan error, 1)
	agent := w.dcpAgent("interop-collection")
	_, err := agent.OpenStream(vbucketOf("k"), memd.DcpStreamAddFlagActiveOnly, 0, 0, gocbcore.SeqNo(^uint64(0)), 0, 0, watch,
		gocbcore.OpenStreamOptions{FilterOptions: &gocbcore.OpenStreamFilterOptions{CollectionIDs: []uint32{9}}},
		func(_ []gocbcore.FailoverEntry, err error) { opened <- err })
	require.NoError(t, err)
	require.NoError(t, <-opened)
	next := func() string {
		select {
		case event := <-watch.seen:
			return event
		case <-w.ctx.Done():
			return "nothing"
		}
	}
	require.Equal(t, "create other 9", next())
	require.Equal(t, "k in 9", next())
	require.NoError(t, manager.DropCollection("_default", "one", nil))
	require.NoError(t, manager.DropCollection("_default", "other", nil))
	require.Equal(t, "drop 9", next())
	require.Equal(t, "end", next())
}
