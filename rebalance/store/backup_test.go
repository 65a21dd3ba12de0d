package store_test

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding/unicode"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func backedUp(t *testing.T) (doc store.BucketDoc, text []byte) {
	t.Helper()
	s := store.NewMemory()
	defer s.Close()
	buckets, err := store.NewBuckets(t.Context(), s)
	require.NoError(t, err)
	_, err = buckets.NextEpoch(t.Context())
	require.NoError(t, err)
	doc, err = buckets.Create(t.Context(), store.BucketDoc{
		Name: "orders", UUID: "u", VBuckets: 1, Servers: []string{"n0"}, Map: vbmap.Map{{"n0"}},
	})
	require.NoError(t, err)
	var out bytes.Buffer
	require.NoError(t, store.Backup(t.Context(), s, &out))
	return doc, out.Bytes()
}

func TestARestoredStoreStartsANewGeneration(t *testing.T) {
	doc, text := backedUp(t)
	path := filepath.Join(t.TempDir(), "s.db")
	s, err := store.OpenFile(path)
	require.NoError(t, err)
	defer s.Close()
	require.NoError(t, store.Restore(t.Context(), bytes.NewReader(text), s))
	require.ErrorIs(t, store.Restore(t.Context(), bytes.NewReader(text), s), store.ErrNotEmpty)

	buckets, err := store.NewBuckets(t.Context(), s)
	require.NoError(t, err)
	restored, err := buckets.Get(t.Context(), "orders")
	require.NoError(t, err)
	restored.Revision = doc.Revision
	assert.Equal(t, doc, restored)
	generation, err := buckets.Generation(t.Context())
	require.NoError(t, err)
	assert.Greater(t, generation, uint64(1))
	epoch, err := buckets.NextEpoch(t.Context())
	require.NoError(t, err)
	assert.Greater(t, epoch, generation)

	copied, err := buckets.Copied(t.Context())
	require.NoError(t, err)
	assert.Equal(t, map[string]store.Version{"orders": {Generation: 1, Revision: doc.Revision}}, copied)
	require.NoError(t, buckets.Confirm(t.Context(), "orders"))
	copied, err = buckets.Copied(t.Context())
	require.NoError(t, err)
	assert.Empty(t, copied)
	next, err := buckets.Renew(t.Context(), generation+5)
	require.NoError(t, err)
	assert.Greater(t, next, generation+5)
}

func TestAnIncompleteBackupIsRefused(t *testing.T) {
	_, text := backedUp(t)
	whole := string(text)
	lines := strings.SplitAfter(whole, "\n")
	for name, broken := range map[string]string{
		"nothing":       "",
		"another file":  `{"state":"idle"}` + "\n",
		"a later one":   strings.Replace(whole, `_backup":1`, `_backup":2`, 1),
		"cut off":       strings.Join(lines[:len(lines)-2], ""),
		"a line less":   strings.Join(append([]string{lines[0]}, lines[2:]...), ""),
		"another value": strings.Replace(whole, `"revision":1`, `"revision":3`, 1),
	} {
		s := store.NewMemory()
		var refused *store.BackupError
		require.ErrorAs(t, store.Restore(t.Context(), strings.NewReader(broken), s), &refused, name)
		entries, err := s.List(t.Context(), "")
		require.NoError(t, err)
		assert.Empty(t, entries, name)
		require.NoError(t, s.Close())
	}
}

func TestBackupIsRestoredRegardlessOfHowItWasSaved(t *testing.T) {
	_, text := backedUp(t)
	utf16, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().Bytes(text)
	require.NoError(t, err)
	for name, saved := range map[string][]byte{
		"byte-order mark":  append([]byte("\uFEFF"), text...),
		"CRLF":             bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n")),
		"UTF-16":           utf16,
		"no final newline": bytes.TrimSpace(text),
	} {
		s := store.NewMemory()
		require.NoError(t, store.Restore(t.Context(), bytes.NewReader(saved), s), name)
		buckets, err := store.NewBuckets(t.Context(), s)
		require.NoError(t, err)
		_, err = buckets.Get(t.Context(), "orders")
		require.NoError(t, err, name)
		require.NoError(t, s.Close())
	}
}

// fullStore refuses all writes after some.
type fullStore struct {
	store.Store
	left int
}

func (s *fullStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if s.left--; s.left < 0 {
		return 0, errors.New("no room")
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

func TestPartiallyRestoredStoreCannotBeOpened(t *testing.T) {
	_, text := backedUp(t)
	for writes := 1; ; writes++ {
		s := store.NewMemory()
		defer s.Close()
		if store.Restore(t.Context(), bytes.NewReader(text), &fullStore{s, writes}) == nil {
			assert.Greater(t, writes, 4)
			break
		}
		_, err := store.NewBuckets(t.Context(), s)
		require.ErrorContains(t, err, "a restore was interrupted", "after %d writes", writes)
		require.NoError(t, store.RemoveUnfinished(t.Context(), s))
		require.NoError(t, store.Restore(t.Context(), bytes.NewReader(text), s))
	}
}
