package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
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
func (d *drill) requireParameters(bucket string, want map[string]string) {
	d.t.Helper()
	got, same := map[string][]string{}, map[string][]string{}
	for key, value := range want {
		got[key], same[key] = d.stat(bucket, "config", "ep_"+key), []string{value}
	}
	require.Equal(d.t, same, got)
}

func (d *drill) restartNode(n *drillNode) {
	d.stopNodes(n)
	d.startNode(n)
	require.Eventually(d.t, func() bool {
		_, status := d.enter(new(transcript), "janitor")
		return status == exitComplete
	}, within, slow)
	d.healthy()
}

func TestSettingsOfABucketThatIsTakenOverSurviveARestart(t *testing.T) {
	long.Only(t)
	t.Parallel()
	d := newDrill(t, 2)
	theirs := map[string]string{
		"max_ttl": "3600", "durability_min_level": "majority", "conflict_resolution_type": "lww",
		"item_eviction_policy": "full_eviction", "persistent_metadata_purge_age": "7200", "compression_mode": "active",
	}
	text := "max_size=268435456;max_vbuckets=4;couch_bucket=orders;dbname=data/orders;data_traffic_enabled=false"
	for key, value := range theirs {
		text += ";" + key + "=" + value
	}
	d.onNodes("", func(node *kv.Client) { assert.NoError(t, node.CreateBucket(t.Context(), "orders", text)) })
	d.run("buckets create orders --vbuckets 4")
	d.restartNode(d.nodes[0])
	d.requireParameters("orders", theirs)
}

// settingCases has a row for each tracked setting: its engine key, and its values at the creation and
// after an edit, each in our spelling and in the engines'.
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

func (d *drill) addNode() {
	n := d.newNode()
	d.run("nodes add %s=%s", n.name, n.addr)
	d.configure()
	d.run("rebalance")
}

func TestSettingsSurviveARestartANewNodeAnAdoptionAndARestore(t *testing.T) {
	t.Parallel()
	for kind, cases := range settingCases {
		t.Run(string(kind), func(t *testing.T) {
			long.Only(t)
			t.Parallel()
			d := newDrill(t, 2)
			require.Len(t, cases, len(slices.DeleteFunc(settings.Table(kind), func(s settings.Setting) bool { return !s.Tracked })))
			create, edit, first, want := "", "", map[string]string{}, map[string]string{}
			for _, c := range cases {
				create, first[c.key], want[c.key] = create+" --"+c.flag+" "+c.first, c.firstThere, cmp.Or(c.secondThere, c.firstThere)
				if c.second != "" {
					edit += " --" + c.flag + " " + c.second
				}
			}
			d.run("buckets create orders --vbuckets 4 --kind %s %s", kind, create)
			d.requireParameters("orders", first)
			assert.Contains(t, d.run("buckets edit orders %s", edit), "even plain writes to a vbucket fail")
			documents := map[place]version{}
			for i := range 20 {
				documents[place{defaultCollection, fmt.Sprint(i)}] = version{"v", time.Now().Add(30 * time.Minute).Unix()}
			}
			d.write("orders", documents)
			chosen := d.buckets()["orders"].BucketSettings
			check := func() {
				t.Helper()
				d.healthy()
				d.requireParameters("orders", want)
				d.requireDocuments("orders", documents)
				require.Equal(t, chosen, d.buckets()["orders"].BucketSettings)
			}
			check()
			assert.Contains(t, d.run("buckets"), "conflict_resolution lww")

			d.restartNode(d.nodes[0])
			check()
			d.addNode()
			check()

			d.stopManager()
			require.NoError(t, os.Remove(d.path("s.db")))
			d.run("buckets adopt orders --standalone")
			d.startManager()
			d.healthy()
			d.restartNode(d.nodes[1])
			check()

			d.run("backup create-cluster %s", d.backups)
			d = d.successor(2)
			assert.NotContains(t, d.run("backup restore-cluster %s", d.backups), "warning")
			check()
			d.run("backup restore %s orders --overwrite", d.folder("orders"))

			// An existing bucket is edited to match.
			d.run("buckets flush orders --yes")
			d.run("buckets edit orders --max-ttl 1m --tombstone-age default")
			assert.NotContains(t, d.run("backup restore-cluster %s --dry-run", d.backups), "warning")
			d.run("backup restore-cluster %s", d.backups)
			check()
		})
	}
}

func TestSettingAMaxTTLNeedsConsentBecauseMovesApplyIt(t *testing.T) {
	d := inDrill(t, 1, "--replicas 0")
	places := sortedPlaces(d.fill("orders", defaultCollection, "k", 40, 8))
	expiring := func() (n int) {
		for _, v := range d.read("orders", places) {
			if v.expiry != 0 {
				n++
			}
		}
		return n
	}
	assert.Contains(t, d.fails("buckets edit orders --max-ttl 1h"), "--yes does it")
	d.requireParameters("orders", map[string]string{"max_ttl": "0"})
	d.run("buckets edit orders --max-ttl 1h --yes")
	d.run("buckets edit orders --max-ttl 2h")
	d.fails("buckets edit orders --max-ttl 90m")
	assert.Zero(t, expiring())
	d.run("backup create-cluster %s", d.backups)
	d.addNode()
	assert.Positive(t, expiring())

	d = d.successor(1)
	const warning = "40 documents expire earlier than in the backup, because the bucket has a max_ttl of 7200 seconds"
	assert.Contains(t, d.run("backup restore-cluster %s --dry-run", d.backups), warning)
	assert.Contains(t, d.run("backup restore-cluster %s", d.backups), warning)
	assert.Equal(t, 40, expiring())
	d.run("buckets edit orders --max-ttl none")
	assert.NotContains(t, d.run("backup restore %s orders --overwrite", d.folder("orders")), "warning")
	assert.Zero(t, expiring())
}

func TestSettingAMinimumDurabilityStopsPlainWritesWithoutAMajority(t *testing.T) {
	d := inDrill(t, 2, "--min-durability majority")
	d.healthy()
	d.run("failover n1")
	d.stopNodes(d.nodes[1])
	d.nodes = d.nodes[:1]
	set := func() (err error) {
		d.onNodes("orders", func(node *kv.Client) {
			_, err = node.Set(t.Context(), 0, "k", []byte("v"), 0, 0, 0)
		})
		return err
	}
	require.ErrorIs(t, set(), mcbp.StatusDurabilityImpossible)
	require.Eventually(t, func() bool { return d.buckets()["orders"].Map.NotDurable == 4 }, within, slow)
	assert.Contains(t, d.run("status"), "4 vbuckets cannot accept any writes")
	d.run("buckets edit orders --min-durability none")
	require.NoError(t, set())
}

func TestSettingTheDurabilityFallbackOnAnEngineIsUnhealthy(t *testing.T) {
	d := inDrill(t, 1, "--replicas 0")
	d.stopManager() // a running one would take up to a minute
	d.onNodes("orders", func(node *kv.Client) {
		require.NoError(t, node.SetParam(t.Context(), "max_ttl", "5"))
		require.NoError(t, node.SetParam(t.Context(), "durability_impossible_fallback", "fallback_to_master_ack"))
	})
	d.startManager()
	require.Eventually(t, func() bool { return d.stat("orders", "config", "ep_max_ttl")[0] == "0" }, within, slow)
	assert.Contains(t, d.fails("wait --healthy --timeout 1s"), "durability_impossible_fallback is set on n0")
	d.restartNode(d.nodes[0])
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
	for i, field := range reflect.VisibleFields(reflect.TypeOf(all)) {
		if value := reflect.ValueOf(&all).Elem().FieldByIndex(field.Index); value.CanInt() {
			value.SetInt(int64(i))
		} else if !field.Anonymous && field.Name != "Name" {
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
