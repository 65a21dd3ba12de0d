package interop

import (
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// noRetry never asks again. By default, clients do so until the lock ends.
type noRetry struct{}

func (noRetry) RetryAfter(gocb.RetryRequest, gocb.RetryReason) gocb.RetryAction {
	return &gocb.NoRetryRetryAction{}
}

// While an application holds the lock on a document, others can read it but not change it.
func TestTheSDKLocksDocuments(t *testing.T) {
	w := newWorld(t)
	c := w.sdk().collection
	_, err := c.Upsert("k", 1, nil)
	require.NoError(t, err)
	locked, err := c.GetAndLock("k", 10*time.Second, nil)
	require.NoError(t, err)
	read, err := c.Get("k", nil)
	require.NoError(t, err)
	assert.NotEqual(t, locked.Cas(), read.Cas(), "only the holder of the lock knows it")
	_, err = c.Upsert("k", 2, &gocb.UpsertOptions{RetryStrategy: noRetry{}})
	require.ErrorIs(t, err, gocb.ErrDocumentLocked)
	require.Error(t, c.Unlock("k", locked.Cas()+1, &gocb.UnlockOptions{RetryStrategy: noRetry{}}))
	require.NoError(t, c.Unlock("k", locked.Cas(), nil))
	_, err = c.Upsert("k", 2, nil)
	require.NoError(t, err)

	locked, err = c.GetAndLock("k", 10*time.Second, nil)
	require.NoError(t, err)
	_, err = c.Replace("k", 3, &gocb.ReplaceOptions{Cas: locked.Cas()})
	require.NoError(t, err, "the holder may change it, which ends the lock")
	_, err = c.Upsert("k", 4, nil)
	require.NoError(t, err)
}

// A write that preserves the expiry of a document leaves it as it is, so the document
// expires anyway.
func TestTheSDKPreservesAnExpiry(t *testing.T) {
	w := newWorld(t)
	c := w.sdk().collection
	_, err := c.Upsert("k", 1, &gocb.UpsertOptions{Expiry: time.Second})
	require.NoError(t, err)
	_, err = c.Upsert("k", 2, &gocb.UpsertOptions{PreserveExpiry: true})
	require.NoError(t, err)
	assert.Eventually(t, func() bool {
		found, err := c.Exists("k", nil)
		return err == nil && !found.Exists()
	}, testTimeout/2, 50*time.Millisecond)
}
