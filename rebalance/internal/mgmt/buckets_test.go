package mgmt_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/test/long"
)

// engine reports the statistics, which are given as key=value.
func engine(addr, stats string) mgmt.Engine {
	e := mgmt.Engine{Addr: addr, Stats: map[string]string{"version": "8.0.1", "mem_used": "7"}}
	for stat := range strings.FieldsSeq(stats) {
		key, value, _ := strings.Cut(stat, "=")
		e.Stats["ep_"+key] = value
	}
	return e
}

func TestBucketDescriptionContainsAllFieldsThatSDKsRequire(t *testing.T) {
	k := &keeper{}
	request := serve(t, k)
	node := func(addr, status, version string) string {
		return `{"hostname":"` + addr + `","status":"` + status + `","version":"` + version + `","services":["kv"],"ports":{}}`
	}
	const magma = "bucket_type=persistent backend=magma max_size=100 item_eviction_policy=full_eviction conflict_resolution_type=lww " +
		"compression_mode=passive durability_min_level=majority_and_persist_on_master max_ttl=60 persistent_metadata_purge_age=43200"
	alone := `,"basicStats":{"memUsed":7},"nodes":[` + node("a:1", "healthy", "8.0.1") + "]"
	for _, c := range []struct {
		engines []mgmt.Engine
		want    string
	}{
		{
			[]mgmt.Engine{{Addr: "a:1"}, engine("b:1", magma+" degraded_mode=false"), engine("c:1", magma+" degraded_mode=true")},
			`"basicStats":{"memUsed":14},
			"bucketType":"membase","storageBackend":"magma","quota":{"ram":300,"rawRAM":100},"evictionPolicy":"fullEviction",
			"conflictResolutionType":"lww","compressionMode":"passive","durabilityMinLevel":"majorityAndPersistActive","maxTTL":60,"purgeInterval":0.5,
			"nodes":[` + node("a:1", "unhealthy", "") + "," + node("b:1", "healthy", "8.0.1") + "," + node("c:1", "warmup", "8.0.1") + "]",
		},
		{
			[]mgmt.Engine{engine("a:1", "bucket_type=persistent backend=couchdb degraded_mode=0")},
			`"bucketType":"membase","storageBackend":"couchstore","quota":{"ram":0,"rawRAM":0},"evictionPolicy":"noEviction",
			"conflictResolutionType":"seqno"` + alone,
		},
		{
			[]mgmt.Engine{
				engine("a:1", "bucket_type=ephemeral backend=couchdb degraded_mode=false "+
					"ephemeral_full_policy=auto_delete item_eviction_policy=value_only"),
			},
			`"bucketType":"ephemeral","quota":{"ram":0,"rawRAM":0},"evictionPolicy":"nruEviction","conflictResolutionType":"seqno"` + alone,
		},
	} {
		k.engines = c.engines
		want := `{"name":"orders","uuid":"5f","numVBuckets":2,"replicaNumber":1,"bucketCapabilities":["dcp"],"controllers":{},` +
			c.want + "}"
		_, text := request(t.Context(), "reader", "secret", http.MethodGet, "/pools/default/buckets/orders", "")
		assert.JSONEq(t, want, text)
		for _, list := range []string{"/pools/default/buckets", "/pools/default/buckets/"} {
			_, text := request(t.Context(), "reader", "secret", http.MethodGet, list, "")
			assert.JSONEq(t, "["+want+"]", text, "only buckets that exist and that the user may read")
		}
	}
}

// Clients trust any answer, so they must ask again rather than get a guess or an incomplete list.
func TestNoBucketIsDescribedWithoutAnEngine(t *testing.T) {
	request := serve(t, &keeper{engines: []mgmt.Engine{{Addr: "a:1"}, {Addr: "b:1"}}})
	for _, path := range []string{"/pools/default/buckets/orders", "/pools/default/buckets"} {
		status, text := request(t.Context(), "admin", "secret", http.MethodGet, path, "")
		assert.Equal(t, http.StatusServiceUnavailable, status, "%s: %s", path, text)
	}
}

func TestUnknownUsersCannotListBuckets(t *testing.T) {
	long.Only(t)
	status, _ := serve(t, &keeper{})(t.Context(), "stranger", "secret", http.MethodGet, "/pools/default/buckets", "")
	assert.Equal(t, http.StatusUnauthorized, status)
}

// SDKs take a 404 for a missing bucket.
func TestUnsupportedRequestsSaySo(t *testing.T) {
	request := serve(t, &keeper{})
	for line, want := range map[string]int{
		"POST /pools/default/buckets/orders/controller/doFlush": http.StatusNotImplemented,
		"POST /pools/default/buckets/orders/scopes/shop/other":  http.StatusNotImplemented,
		"GET /settings/rbac/users":                              http.StatusNotImplemented,
		"POST /pools/default/buckets":                           http.StatusMethodNotAllowed,
		"DELETE /pools/default/buckets/orders":                  http.StatusMethodNotAllowed,
	} {
		method, path, _ := strings.Cut(line, " ")
		status, text := request(t.Context(), "admin", "secret", method, path, "")
		assert.Equal(t, want, status, line)
		assert.Contains(t, text, "does not support this request", line)
	}
}
