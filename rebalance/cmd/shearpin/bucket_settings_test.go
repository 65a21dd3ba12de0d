package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/test/long"
)

// requireParameters requires that all engines run a bucket with some parameters.
func (rc *recoveryCluster) requireParameters(bucket string, want map[string]string) {
	rc.t.Helper()
	got, same := map[string][]string{}, map[string][]string{}
	for key, value := range want {
		got[key], same[key] = rc.stat(bucket, "config", "ep_"+key), []string{value}
	}
	require.Equal(rc.t, same, got)
}

func (rc *recoveryCluster) restartNode(n *drillNode) {
	rc.stopNodes(n)
	rc.startNode(n)
	require.Eventually(rc.t, func() bool {
		_, status := rc.enter(new(transcript), "janitor")
		return status == exitComplete
	}, within, slow)
	rc.healthy()
}

func TestSettingsOfABucketThatIsTakenOverSurviveARestart(t *testing.T) {
	long.Only(t)
	t.Parallel()
	rc := newRecoveryCluster(t, 2)
	theirs := map[string]string{
		"max_ttl": "3600", "durability_min_level": "majority", "conflict_resolution_type": "lww",
		"item_eviction_policy": "full_eviction", "persistent_metadata_purge_age": "7200", "compression_mode": "active",
	}
	text := "max_size=268435456;max_vbuckets=4;couch_bucket=orders;dbname=data/orders;data_traffic_enabled=false"
	for key, value := range theirs {
		text += ";" + key + "=" + value
	}
	rc.onNodes("", func(node *kv.Client) { assert.NoError(t, node.CreateBucket(t.Context(), "orders", text)) })
	rc.run("buckets create orders --vbuckets 4")
	rc.restartNode(rc.nodes[0])
	rc.requireParameters("orders", theirs)
}

// settingCases has a row for each tracked setting: its engine key, and its values at the creation
// and after an edit, each in our spelling and in the engines'.
var settingCases = map[rebalance.BucketKind][]struct{ flag, key, first, firstThere, second, secondThere string }{
	rebalance.Persistent: {
		{"eviction", "item_eviction_policy", "full_eviction", "full_eviction", "", ""},
		{"max-ttl", "max_ttl", "90m", "5400", "40d", "3456000"},
		{"min-durability", "durability_min_level", "majority", "majority", "majority_and_persist_active", "majority_and_persist_on_master"},
		{"compression", "compression_mode", "off", "off", "active", "active"},
		{"tombstone-age", "persistent_metadata_purge_age", "1h", "3600", "7d", "604800"},
		{"conflict-resolution", "conflict_resolution_type", "lww", "lww", "", ""},
	},
	rebalance.Ephemeral: {
		{"eviction", "ephemeral_full_policy", "auto_delete", "auto_delete", "", ""},
		{"max-ttl", "max_ttl", "1h", "3600", "2h", "7200"},
		{"min-durability", "durability_min_level", "none", "none", "majority", "majority"},
		{"compression", "compression_mode", "active", "active", "off", "off"},
		{"tombstone-age", "ephemeral_metadata_purge_age", "none", "-1", "10m", "600"},
		{"conflict-resolution", "conflict_resolution_type", "lww", "lww", "", ""},
	},
}

func (rc *recoveryCluster) addNode() {
	n := rc.newNode()
	rc.run("nodes add %s=%s", n.name, n.addr)
	rc.configure()
	rc.run("rebalance")
}

func TestSettingsSurviveARestartANewNodeAnAdoptionAndARestore(t *testing.T) {
	t.Parallel()
	for kind, cases := range settingCases {
		t.Run(string(kind), func(t *testing.T) {
			long.Only(t)
			t.Parallel()
			rc := newRecoveryCluster(t, 2)
			require.Len(t, cases, len(slices.DeleteFunc(settings.Table(kind), func(s settings.Setting) bool { return !s.Tracked })))
			create, edit, first, want := "", "", map[string]string{}, map[string]string{}
			for _, c := range cases {
				create, first[c.key], want[c.key] = create+" --"+c.flag+" "+c.first, c.firstThere, cmp.Or(c.secondThere, c.firstThere)
				if c.second != "" {
					edit += " --" + c.flag + " " + c.second
				}
			}
			rc.run("buckets create orders --vbuckets 4 --kind %s %s", kind, create)
			rc.requireParameters("orders", first)
			assert.Contains(t, rc.run("buckets edit orders %s", edit), "even plain writes to a vbucket fail")
			documents := map[place]version{}
			for i := range 20 {
				documents[place{defaultCollection, fmt.Sprint(i)}] = version{"v", time.Now().Add(30 * time.Minute).Unix()}
			}
			rc.write("orders", documents)
			chosen := rc.buckets()["orders"].BucketSettings
			check := func() {
				t.Helper()
				rc.healthy()
				rc.requireParameters("orders", want)
				rc.requireDocuments("orders", documents)
				require.Equal(t, chosen, rc.buckets()["orders"].BucketSettings)
			}
			check()
			assert.Contains(t, rc.run("buckets"), "conflict_resolution lww")

			rc.restartNode(rc.nodes[0])
			check()
			rc.addNode()
			check()

			rc.stopManager()
			require.NoError(t, os.Remove(rc.path("s.db")))
			rc.run("buckets adopt orders --standalone")
			rc.startManager()
			rc.healthy()
			rc.restartNode(rc.nodes[1])
			check()

			rc.run("backup create-cluster %s", rc.backups)
			rc = rc.successor(2)
			assert.NotContains(t, rc.run("backup restore-cluster %s", rc.backups), "warning")
			check()
			rc.run("backup restore %s orders --overwrite", rc.folder("orders"))

			// An existing bucket is edited to match.
			rc.run("buckets flush orders --yes")
			rc.run("buckets edit orders --max-ttl 1m --tombstone-age default")
			assert.NotContains(t, rc.run("backup restore-cluster %s --dry-run", rc.backups), "warning")
			rc.run("backup restore-cluster %s", rc.backups)
			check()
		})
	}
}

func TestSettingAMaxTTLNeedsConsentBecauseMovesApplyIt(t *testing.T) {
	rc := inDrill(t, 1, "--replicas 0")
	places := sortedPlaces(rc.fill("orders", defaultCollection, "k", 40, 8))
	expiring := func() (n int) {
		for _, v := range rc.read("orders", places) {
			if v.expiry != 0 {
				n++
			}
		}
		return n
	}
	assert.Contains(t, rc.fails("buckets edit orders --max-ttl 1h"), "--yes does it")
	rc.requireParameters("orders", map[string]string{"max_ttl": "0"})
	rc.run("buckets edit orders --max-ttl 1h --yes")
	rc.run("buckets edit orders --max-ttl 2h")
	rc.fails("buckets edit orders --max-ttl 90m")
	assert.Zero(t, expiring())
	rc.run("backup create-cluster %s", rc.backups)
	rc.addNode()
	assert.Positive(t, expiring())

	rc = rc.successor(1)
	const warning = "40 documents expire earlier than in the backup, because the bucket has a max_ttl of 7200 seconds"
	assert.Contains(t, rc.run("backup restore-cluster %s --dry-run", rc.backups), warning)
	assert.Contains(t, rc.fails("backup restore-cluster %s", rc.backups), warning)
	assert.Empty(t, rc.buckets())
	assert.Contains(t, rc.run("backup restore-cluster %s --shorten-expiry", rc.backups), warning)
	assert.Equal(t, 40, expiring())
	rc.run("buckets edit orders --max-ttl none")
	assert.NotContains(t, rc.run("backup restore %s orders --overwrite", rc.folder("orders")), "warning")
	assert.Zero(t, expiring())
}

func TestSettingAMinimumDurabilityStopsPlainWritesWithoutAMajority(t *testing.T) {
	rc := inDrill(t, 2, "--min-durability majority")
	rc.healthy()
	rc.run("failover n1")
	rc.stopNodes(rc.nodes[1])
	rc.nodes = rc.nodes[:1]
	set := func() (err error) {
		rc.onNodes("orders", func(node *kv.Client) {
			_, err = node.Set(t.Context(), 0, "k", []byte("v"), 0, 0, 0)
		})
		return err
	}
	require.ErrorIs(t, set(), mcbp.StatusDurabilityImpossible)
	require.Eventually(t, func() bool { return rc.buckets()["orders"].Map.NotDurable == 4 }, within, slow)
	assert.Contains(t, rc.run("status"), "4 vbuckets cannot accept any writes")
	rc.run("buckets edit orders --min-durability none")
	require.NoError(t, set())
}

func TestSettingTheDurabilityFallbackOnAnEngineIsUnhealthy(t *testing.T) {
	rc := inDrill(t, 1, "--replicas 0")
	rc.stopManager() // a running one would take up to a minute
	rc.onNodes("orders", func(node *kv.Client) {
		require.NoError(t, node.SetParam(t.Context(), "max_ttl", "5"))
		require.NoError(t, node.SetParam(t.Context(), "durability_impossible_fallback", "fallback_to_master_ack"))
	})
	rc.startManager()
	require.Eventually(t, func() bool { return rc.stat("orders", "config", "ep_max_ttl")[0] == "0" }, within, slow)
	require.Eventually(t, func() bool { // the command's first poll may not finish within its timeout
		return strings.Contains(rc.fails("wait --healthy --timeout 1s"), "durability_impossible_fallback is set on n0")
	}, within, slow)
	rc.restartNode(rc.nodes[0])
}

// throughJSON returns a value as its receiver decodes it.
func throughJSON[T any](t *testing.T, sent T) (received T) {
	t.Helper()
	text, err := json.Marshal(sent)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &received))
	return received
}

func TestNoTypeDropsABucketSetting(t *testing.T) {
	var all rebalance.BucketConfig // every field is set, whether or not the table knows it
	noSettings := []string{"Name", "AnyVBuckets", "AllowLoss", "NoReplicas"}
	for i, field := range reflect.VisibleFields(reflect.TypeOf(all)) {
		if value := reflect.ValueOf(&all).Elem().FieldByIndex(field.Index); value.CanInt() {
			value.SetInt(int64(i))
		} else if !field.Anonymous && !slices.Contains(noSettings, field.Name) {
			value.SetString(field.Name)
		}
	}
	for name, carrier := range map[string]any{
		"the store":      throughJSON(t, all),
		"the status":     throughJSON(t, settings.Merge(rebalance.BucketStatus{}, all)),
		"API and backup": throughJSON(t, settings.Merge(client.Bucket{}, all)),
		"the file":       settings.Merge(config.Bucket{}, all),
		"buckets create": settings.Merge(bucketsCreateCommand{}, all),
	} {
		assert.Equal(t, all, settings.Merge(rebalance.BucketConfig{}, carrier), name)
	}
	flags := settings.Merge(bucketsEditCommand{}, all)
	edit := throughJSON(t, flags.edit())
	page, err := os.ReadFile("internal/page/static/health.js")
	require.NoError(t, err)
	for _, s := range settings.Table(rebalance.Persistent) {
		if s.Changes || s.Tracked {
			assert.Equal(t, s.In(all), s.In(edit), "buckets edit drops %s", s.Name)
			assert.Contains(t, edit.String(), s.Name)
		}
		if s.In(all.BucketSettings) != "" {
			assert.Contains(t, string(page), fmt.Sprintf("%q, %q]", s.Name, s.OrDefault(rebalance.BucketConfig{})))
		}
	}
}
