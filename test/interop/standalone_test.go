package interop

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A node without a manager is all that an application needs. When a manager takes it over and moves
// its vbuckets, the application continues with the same connection.
func TestTheSDKUsesANodeWithoutAManager(t *testing.T) {
	for name, account := range map[string]struct{ user, password string }{
		"with an account": {user, password},
		"without one":     {},
	} {
		t.Run(name, func(t *testing.T) {
			pc := newEmptyCluster(t)
			for i := range 3 {
				node, addr := fmt.Sprintf("n%d", i), freeAddress(t)
				args := []string{"kvnode", "--listen", addr, "--name", node, "--data", pc.path(node)}
				if i == 0 {
					args = append(args, "--bucket", fmt.Sprintf("%s:%d", bucketName, vbuckets))
				}
				if account.user != "" {
					args = append(args, "--user", account.user)
				}
				p := pc.shearpin(node, args...)
				p.addr, p.env = addr, []string{"SHEARPIN_PASSWORD=" + account.password}
				pc.nodes = append(pc.nodes, p)
				p.start()
			}
			cluster, err := connectCluster("couchbase://"+pc.nodes[0].addr, gocb.ClusterOptions{
				Username: account.user, Password: account.password,
				TimeoutsConfig: gocb.TimeoutsConfig{
					KVTimeout: killTimeout / 2, KVDurableTimeout: killTimeout / 2, ConnectTimeout: killTimeout / 2,
				},
				AppTelemetryConfig: gocb.AppTelemetryConfig{Disabled: true},
			})
			require.NoError(t, err)
			t.Cleanup(func() { _ = cluster.Close(nil) })
			require.NoError(t, cluster.WaitUntilReady(killTimeout/4, nil))
			bucket := cluster.Bucket(bucketName)
			require.NoError(t, bucket.WaitUntilReady(killTimeout/4, nil))
			documents := bucket.DefaultCollection()
			set := func(key string, value int) error {
				for {
					_, err := documents.Upsert(key, value, &gocb.UpsertOptions{DurabilityLevel: gocb.DurabilityLevelPersistToMajority})
					if !errors.Is(err, gocb.ErrDurabilityAmbiguous) { // its vbucket was just moving
						return err
					}
				}
			}
			for i := range 100 {
				require.NoError(t, set(fmt.Sprintf("old-%d", i), i))
			}
			collections, late := bucket.CollectionsV2(), &gocb.CreateCollectionOptions{Timeout: time.Minute}
			require.NoError(t, collections.CreateCollection("_default", "orders", nil, late))
			_, err = bucket.Collection("orders").Upsert("k", 1, &gocb.UpsertOptions{DurabilityLevel: gocb.DurabilityLevelPersistToMajority})
			require.NoError(t, err)
			pc.nodes[0].kill()
			pc.nodes[0].start()

			written, stop := make([]int, 4), make(chan struct{})
			var writing sync.WaitGroup
			for writer := range written {
				writing.Go(func() {
					for {
						select {
						case <-stop:
							return
						default:
						}
						if !assert.NoError(t, set(fmt.Sprintf("new-%d", writer), written[writer]+1)) {
							return
						}
						written[writer]++
					}
				})
			}
			pc.manage(account.user, "")
			pc.complete("n0,n1,n2")
			pc.complete("n1,n2")
			close(stop)
			writing.Wait()
			require.NoError(t, collections.CreateCollection("_default", "later", nil, late))
			pc.nodes[0].kill()
			requireValue := func(key string, value int) {
				t.Helper()
				var found int
				document, err := documents.Get(key, &gocb.GetOptions{Timeout: time.Minute})
				require.NoError(t, err, key)
				require.NoError(t, document.Content(&found))
				require.Equal(t, value, found, key)
			}
			for i := range 100 {
				requireValue(fmt.Sprintf("old-%d", i), i)
			}
			for name, want := range map[string]error{"orders": nil, "later": gocb.ErrDocumentNotFound} {
				_, err := bucket.Collection(name).Get("k", &gocb.GetOptions{Timeout: time.Minute})
				require.ErrorIs(t, err, want, name)
			}
			for writer, last := range written {
				require.NotZero(t, last)
				requireValue(fmt.Sprintf("new-%d", writer), last)
			}
		})
	}
}
