package clusterbackup

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestARestoreKeepsTheStorageBackEnd(t *testing.T) {
	orders := func(backend string, vbuckets int) []cluster.BucketStatus {
		return []cluster.BucketStatus{{Name: "orders", UUID: "1", VBuckets: vbuckets, Backend: backend}}
	}
	const warning = `"orders" has documents, so it keeps settings that differ from the saved ones: backend`
	for name, c := range map[string]struct {
		saved, want string
		existing    []cluster.BucketStatus
		filled      []string
		replaces    bool
	}{
		"Couchstore":                      {},
		"created":                         {saved: "magma"},
		"a Couchstore bucket is replaced": {saved: "magma", existing: orders("", 4), replaces: true},
		"a bucket with documents is kept": {saved: "magma", existing: orders("", 4), filled: []string{"orders"}, want: warning},
		"a Magma bucket is kept":          {saved: "magma", existing: orders("magma", 4)},
		"a Magma bucket is replaced":      {saved: "magma", existing: orders("magma", 8), replaces: true},
	} {
		text, err := json.Marshal(settingsIn(client.Status{Buckets: orders(c.saved, 4)}))
		require.NoError(t, err)
		var saved settings
		require.NoError(t, json.Unmarshal(text, &saved))

		var warnings []string
		job := Job{Warn: func(text string) { warnings = append(warnings, text) }}
		b := plannedBucket{bucket: saved.Buckets[0]}
		job.adapt(&b, cluster.Status{Members: []cluster.Member{{Membership: cluster.Active}}, Buckets: c.existing}, c.filled)
		assert.Equal(t, c.saved, b.Backend, name)
		assert.Equal(t, c.replaces, b.replaces, name)
		assert.Equal(t, c.want, strings.Join(warnings, "\n"), name)
	}
}

func TestARestoreNamesTheSettingsThatItResets(t *testing.T) {
	var warnings []string
	job := Job{Warn: func(text string) { warnings = append(warnings, text) }}
	b := plannedBucket{UUID: "1", Name: "orders", Replicas: new(0)}
	existing := cluster.BucketStatus{Name: "orders", ConflictResolution: "lww"}
	job.adapt(&b, cluster.Status{Members: []cluster.Member{{Membership: cluster.Active}}, Buckets: []cluster.BucketStatus{existing}}, nil)
	assert.Equal(t, []string{`"orders" gets conflict_resolution seqno instead of lww, because the backup has no other value`}, warnings)
}

func TestUsersKeepTheirRolesForABucketThatARestoreReplaces(t *testing.T) {
	requests := make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		assert.NoError(t, err)
		if r.Method == http.MethodPatch {
			requests <- r.URL.Path + " " + strings.TrimSpace(string(body))
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"users":[{"name":"shop","roles":["data_reader:orders"]},{"name":"depot","roles":["data_reader:stock"]}]}`)
	}))
	defer server.Close()
	job := Job{Manager: client.NewTCPClient(server.Listener.Addr().String(), "token")}
	defer job.Manager.Close()
	require.NoError(t, job.replaceBucket(t.Context(), client.Bucket{Name: "orders"}))
	require.Len(t, requests, 1)
	assert.Equal(t, `/api/v1/users/shop {"roles":["data_reader:orders"]}`, <-requests)
}

func TestBackupWithADirectoryThatIsNoLongerAllowedIsRestored(t *testing.T) {
	var warnings []string
	job := Job{Warn: func(text string) { warnings = append(warnings, text) }}
	b := plannedBucket{UUID: "1", Name: "orders", Replicas: new(0), Directory: "/a;b"}
	job.adapt(&b, cluster.Status{Members: []cluster.Member{{Membership: cluster.Active}}}, nil)
	assert.Empty(t, b.Directory)
	require.Len(t, warnings, 1)
	assert.Contains(t, warnings[0], `"orders" gets the default directory instead of "/a;b"`)
}
