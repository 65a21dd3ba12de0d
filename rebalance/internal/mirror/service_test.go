package mirror

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/store"
)

const usersKey, erasuresKey, settingsKey = "users", "erasures", "bucket-config/orders"

// bed is a manager's store and service, with the agents a and b.
type bed struct {
	*Service
	t     *testing.T
	files map[string]*File
	// down names an agent that doesn't answer.
	down     string
	replaced []string
}

func newBed(t *testing.T) *bed {
	b := &bed{t: t, files: map[string]*File{"a": {}, "b": {}}}
	b.lead(store.NewMemory(), "first")
	return b
}

// lead starts another manager.
func (b *bed) lead(s store.Store, uuid string) {
	b.Service = New(Options{
		Store: s, Cluster: func() string { return uuid }, Log: slog.New(slog.DiscardHandler), Call: b.answer,
		Agents: func() map[string]Agent {
			return map[string]Agent{"a": {"a", b.down != "a"}, "b": {"b", b.down != "b"}}
		},
		Complete: func(context.Context) error { return nil },
		Replaced: func(_ context.Context, keys []string) error { b.replaced = keys; return nil },
	})
}

func (b *bed) answer(_ context.Context, node, request string, args, answer any) error {
	switch {
	case node == b.down:
		return errors.New("no route to host")
	case request == wire.RecallRequest:
		*answer.(*Copy) = b.files[node].Read("token")
		return nil
	}
	return b.files[node].Update("token", args.(Copy))
}

// write changes a record without giving it a version.
func (b *bed) write(key, value string) {
	require.NoError(b.t, b.ledger.write(b.t.Context(), key, []byte(value)))
}

func (b *bed) change(key, value string) {
	require.NoError(b.t, b.RecallAll(b.t.Context()))
	b.write(key, value)
	b.Share(b.t.Context())
}

func (b *bed) copyStore() store.Store {
	entries, err := b.Store.List(b.t.Context(), "")
	require.NoError(b.t, err)
	copied := store.NewMemory()
	for _, entry := range entries {
		_, err := copied.CompareAndSet(b.t.Context(), entry.Key, entry.Value, 0)
		require.NoError(b.t, err)
	}
	return copied
}

// values returns a record's value in the store, on a and on b, after the manager has done its work.
func (b *bed) values(key string) []string {
	b.Share(b.t.Context())
	stored, _, _ := b.Store.Get(b.t.Context(), key)
	on := func(node string) string { return string(b.files[node].Read("token").Records[key].Value) }
	return []string{string(stored), on("a"), on("b")}
}

func TestTheNewestVersionWinsWhereverItIs(t *testing.T) {
	for _, key := range []string{usersKey, erasuresKey, settingsKey, "findings/orders", "diverged/orders"} {
		for _, changes := range []int{1, 2 * maxLineage} {
			b := newBed(t)
			b.change(key, "old")
			older := b.copyStore()
			b.down = "a"
			for i := range changes {
				b.change(key, fmt.Sprint(changes-i))
			}
			b.down = ""
			b.lead(older, "adopted since")
			assert.Equal(t, []string{"1", "1", "1"}, b.values(key))
			assert.Equal(t, []string{key}, b.replaced)
		}
	}
}

func TestADeletedRecordDoesNotReturnFromAnAgentThatWasAway(t *testing.T) {
	b := newBed(t)
	b.change(settingsKey, "old")
	b.down = "a"
	require.NoError(t, b.ledger.write(t.Context(), settingsKey, nil))
	b.Share(t.Context())
	b.down = "b"
	b.lead(b.Store, "first")
	assert.Equal(t, []string{"", "", ""}, b.values(settingsKey))
}

func TestAChangeWithoutAVersionBeatsTheCopiesFromBeforeIt(t *testing.T) {
	b := newBed(t)
	b.change(usersKey, "before")
	b.write(usersKey, "unversioned")
	b.lead(b.Store, "first")
	assert.Equal(t, []string{"unversioned", "unversioned", "unversioned"}, b.values(usersKey))
}

func TestABackupWithoutVersionsLosesAgainstLaterChanges(t *testing.T) {
	for name, older := range map[string]func(*bed) store.Store{
		"no backup":               func(*bed) store.Store { return store.NewMemory() },
		"from before the upgrade": func(b *bed) store.Store { b.write(usersKey, "old"); return b.copyStore() },
		"in the middle of a change": func(b *bed) store.Store {
			b.change(usersKey, "older")
			b.write(usersKey, "old")
			return b.copyStore()
		},
	} {
		b := newBed(t)
		restored := older(b)
		b.change(usersKey, "new")
		b.lead(restored, "second")
		assert.Equal(t, []string{"new", "new", "new"}, b.values(usersKey), name)
	}
}

func TestVersionsThatCannotBeOrderedAreKeptUntilTheyAreSettled(t *testing.T) {
	b := newBed(t)
	b.change(settingsKey, "old")
	older := b.copyStore()
	b.down = "a"
	b.change(settingsKey, "lost")
	b.down = "b"
	b.lead(older, "first")
	b.change(settingsKey, "later")
	b.change(settingsKey, "latest")

	b.down = ""
	for range 2 {
		assert.Equal(t, []string{"latest", "latest", "lost"}, b.values(settingsKey))
		assert.Equal(t, &DisputeError{Node: "b", Bucket: "orders"}, b.BucketDispute("orders"))
		assert.NoError(t, errors.Join(b.BucketDispute("carts"), b.UsersDispute("b")))
		b.lead(b.Store, "first")
	}
	require.NoError(t, b.RecallAll(t.Context()))
	require.NoError(t, b.SettleBucket(t.Context(), "orders"))
	b.lead(b.Store, "first") // before the agent has got the new version
	assert.Equal(t, []string{"latest", "latest", "latest"}, b.values(settingsKey))
	assert.NoError(t, b.BucketDispute("orders"))
}

func TestTheCopyOfAnotherClusterIsIgnored(t *testing.T) {
	b, other := newBed(t), newBed(t)
	b.change(usersKey, "ours")
	other.lead(store.NewMemory(), "other")
	other.change(usersKey, "theirs")
	other.change(settingsKey, "theirs")
	b.files["b"] = other.files["b"]
	b.lead(b.Store, "first")
	assert.Equal(t, []string{"ours", "ours", "ours"}, b.values(usersKey))
	assert.Equal(t, []string{"", "", ""}, b.values(settingsKey))
	assert.False(t, b.Remembers("b"))
}

func TestAnAgentWithoutACopyProvesNothing(t *testing.T) {
	b := newBed(t)
	b.change(erasuresKey, "pending")
	b.files["a"], b.files["b"] = &File{}, &File{}
	b.lead(b.Store, "first")
	b.Share(t.Context())
	require.NoError(t, errors.Join(b.Recall(t.Context(), "a"), b.Recall(t.Context(), "b")))
	assert.False(t, b.Remembers("a") || b.Remembers("b"))
}

func TestFilesOfFormat1AreRead(t *testing.T) {
	f, err := OpenFile("testdata/format-1.records")
	require.NoError(t, err)
	assert.Equal(t, "{}", string(f.Read("manager").Records[usersKey].Value))
	assert.Zero(t, f.Read("another token"))
}

func TestAFileIsEitherCurrentOrEmpty(t *testing.T) {
	path := filepath.Join(t.TempDir(), "records")
	record := func(count uint64, value string) Copy {
		r := Record{Count: count, Digest: digestOf([]byte(value)), Value: []byte(value)}
		return Copy{Origin: "origin", Records: map[string]Record{usersKey: r}}
	}
	f, err := OpenFile(path)
	require.NoError(t, err)
	require.NoError(t, f.Update("token", record(2, "new")))
	require.NoError(t, f.Update("token", record(1, "overtaken")))
	f, err = OpenFile(path)
	require.NoError(t, err)
	assert.Equal(t, record(2, "new"), f.Read("token"))

	for _, damaged := range []string{`{"format":1,"tok`, `{"format":2}`, `{"format":1,"records":{"users":{"digest":"0"}}}`} {
		require.NoError(t, os.WriteFile(path, []byte(damaged), 0o600))
		f, err = OpenFile(path)
		require.Error(t, err)
		assert.Zero(t, f.Read(""))
	}
}
