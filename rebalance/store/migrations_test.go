package store_test

import (
	"context"
	"os"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
)

// oldStore returns a store with the given records, and the first schema version unless they have
// another.
func oldStore(t *testing.T, records map[string]string) store.Store {
	t.Helper()
	s := store.NewMemory()
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	if records["schema"] == "" {
		records["schema"] = "1"
	}
	for key, value := range records {
		_, err := s.CompareAndSet(t.Context(), key, []byte(value), 0)
		require.NoError(t, err)
	}
	return s
}

// migrated opens a store, checks that opening it again writes nothing, and returns its records.
func migrated(t *testing.T, s store.Store) map[string]string {
	t.Helper()
	open := func() []store.Entry {
		_, err := store.NewBuckets(t.Context(), s)
		require.NoError(t, err)
		entries, err := s.List(t.Context(), "")
		require.NoError(t, err)
		return entries
	}
	entries := open()
	assert.Equal(t, entries, open())
	records := map[string]string{}
	for _, entry := range entries {
		records[entry.Key] = string(entry.Value)
	}
	return records
}

// The previous release refuses any higher version.
func TestEveryStoreOpensWithSchemaVersion7(t *testing.T) {
	for version := 1; version <= 7; version++ {
		assert.Equal(t, "7", migrated(t, oldStore(t, map[string]string{"schema": strconv.Itoa(version)}))["schema"])
	}
}

func TestUnfinishedOperationsGetTheirKind(t *testing.T) {
	for _, c := range []struct{ key, before, after string }{
		{"cluster", `"failover":{"nodes":["a"],"who":"automatic failover"}`, `"failover":{"kind":"automatic","nodes":["a"],"who":"automatic failover"}`},
		{"cluster", `"failover":{"nodes":["a"]},"other":9007199254740993`, `"failover":{"kind":"requested","nodes":["a"]},"other":9007199254740993`},
		{"running", `"report":{"who":"automatic failover"}`, `"kind":"rebuild","report":{"who":"automatic failover"}`},
		{"running", `"report":{"who":"automatic add-back"}`, `"kind":"return","report":{"who":"automatic add-back"}`},
		{"running", `"report":{"who":"automatic failback"}`, `"kind":"failback","report":{"who":"automatic failback"}`},
		{"running", `"report":{}`, `"kind":"rebalance","report":{}`},
	} {
		records := migrated(t, oldStore(t, map[string]string{c.key: "{" + c.before + `,"schema":1}`}))
		assert.Equal(t, "{"+c.after+`,"schema":1}`, records[c.key])
	}
}

func TestCurrentAndDamagedRecordsAreLeftAlone(t *testing.T) {
	for key, values := range map[string][]string{
		"cluster": {
			`{"schema":1}`, `{"schema":1,"failover":null}`, `{"schema":2,"failover":{}}`, "{", "null",
			`{"schema":1,"failover":{"who":"automatic failover","kind":"requested"}}`,
		},
		"running":      {`{"schema":1,"report":{"who":"automatic failover"},"kind":"rebalance"}`, `{"schema":2}`, "[]"},
		"scrub/orders": {`{"uuid":"u"}`, `{"differences":[{"nodes":["a"]}]}`, "{"},
	} {
		for _, value := range values {
			records := map[string]string{"schema": "7", "buckets/orders": "{}", key: value}
			assert.Equal(t, records, migrated(t, oldStore(t, records)))
		}
	}
}

const differences = `{"uuid":"u","differences":[
	{"vb":3,"nodes":["a","b"],"kind":"expiry","documents":2,"keep":"b"},
	{"vb":3,"nodes":["a","c"],"kind":"expiry","documents":1,"keep":"b"}]}`

func TestDifferencesBecomeFindingsUnlessTheyAreOutdated(t *testing.T) {
	records := migrated(t, oldStore(t, map[string]string{
		"buckets/orders": "{}", "scrub/orders": differences,
		"buckets/resolved": "{}", "scrub/resolved": differences, "findings/resolved": `{"uuid":"u"}`,
		"scrub/deleted": differences,
	}))
	assert.JSONEq(t, `{"uuid":"u","vbuckets":{"3":{"base":"a","kind":"expiry","right":2,
		"copies":{"a":{"variant":1},"b":{"variant":2,"documents":2},"c":{"variant":3,"documents":1}}}}}`, records["findings/orders"])
	assert.JSONEq(t, `{"uuid":"u"}`, records["findings/resolved"])
	assert.NotContains(t, records, "findings/deleted")
}

// failingWrite fails one write, after it has let a number of others pass.
type failingWrite struct {
	store.Store
	passes int
	err    error
}

func (s *failingWrite) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if s.passes--; s.passes == -1 {
		return 0, s.err
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

func TestMigrationsSurviveAFailureOfAnyWrite(t *testing.T) {
	old := map[string]string{
		"cluster": `{"schema":1,"failover":{}}`, "running": `{"schema":1}`, "buckets/orders": "{}", "scrub/orders": differences,
	}
	want := migrated(t, oldStore(t, old))
	for passes := range 4 {
		s := &failingWrite{oldStore(t, old), passes, os.ErrPermission}
		_, err := store.NewBuckets(t.Context(), s)
		require.ErrorIs(t, err, os.ErrPermission)
		assert.Equal(t, want, migrated(t, s))
	}
	assert.Equal(t, want, migrated(t, &failingWrite{oldStore(t, old), 1, store.ErrConflict}))
}
