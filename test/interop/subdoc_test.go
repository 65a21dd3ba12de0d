package interop

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTheSDKRunsSubdocLookups(t *testing.T) {
	c := newWorld(t).sdk()
	require.NoError(t, c.set("k", `{"a":{"b":[1,"x",null]},"c":true}`))
	_, err := c.collection.MutateIn("k", []gocb.MutateInSpec{
		gocb.UpsertSpec("owner.name", "n", &gocb.UpsertSpecOptions{CreatePath: true, IsXattr: true}),
	}, nil)
	require.NoError(t, err)
	r, err := c.collection.LookupIn("k", []gocb.LookupInSpec{
		gocb.GetSpec("owner", &gocb.GetSpecOptions{IsXattr: true}), gocb.ExistsSpec("owner.age", &gocb.ExistsSpecOptions{IsXattr: true}),
		gocb.CountSpec("owner", &gocb.CountSpecOptions{IsXattr: true}),
		gocb.GetSpec("$document.revid", &gocb.GetSpecOptions{IsXattr: true}),
		gocb.GetSpec("a.b[-1]", nil), gocb.GetSpec("a.x", nil), gocb.GetSpec("c.d", nil),
		gocb.ExistsSpec("a.b[1]", nil), gocb.ExistsSpec("x", nil),
		gocb.CountSpec("a.b", nil), gocb.CountSpec("", nil), gocb.GetSpec("", nil), gocb.GetSpec("a..b", nil),
	}, nil)
	require.NoError(t, err)
	for i, want := range []any{
		`{"name":"n"}`, false, "1", `"2"`,
		"null", gocb.ErrPathNotFound, gocb.ErrPathMismatch, true, false,
		"3", "2", `{"a":{"b":[1,"x",null]},"c":true}`, gocb.ErrPathInvalid,
	} {
		var content json.RawMessage
		switch want := want.(type) {
		case error:
			assert.ErrorIs(t, r.ContentAt(uint(i), &content), want, "%d", i)
		case bool:
			assert.Equal(t, want, r.Exists(uint(i)), "%d", i)
		case string:
			if assert.NoError(t, r.ContentAt(uint(i), &content), "%d", i) {
				assert.JSONEq(t, want, string(content), "%d", i)
			}
		}
	}
	_, err = c.collection.LookupIn("missing", []gocb.LookupInSpec{gocb.GetSpec("a", nil)}, nil)
	assert.ErrorIs(t, err, gocb.ErrDocumentNotFound)
}

func TestTheSDKRunsSubdocMutations(t *testing.T) {
	c := newWorld(t).sdk()
	const doc = `{"a":1,"l":[1,2]}`
	for _, one := range []struct {
		spec gocb.MutateInSpec
		want any
	}{
		{gocb.InsertSpec("b", "x", nil), `{"a":1,"l":[1,2],"b":"x"}`},
		{gocb.InsertSpec("a", "x", nil), gocb.ErrPathExists},
		{gocb.InsertSpec("b.c", 1, nil), gocb.ErrPathNotFound},
		{gocb.InsertSpec("b.c", 1, &gocb.InsertSpecOptions{CreatePath: true}), `{"a":1,"l":[1,2],"b":{"c":1}}`},
		{gocb.UpsertSpec("a", nil, nil), `{"a":null,"l":[1,2]}`},
		{gocb.UpsertSpec("l[0]", 1, nil), gocb.ErrPathInvalid},
		{gocb.ReplaceSpec("l[0]", 7, nil), `{"a":1,"l":[7,2]}`},
		{gocb.ReplaceSpec("b", 7, nil), gocb.ErrPathNotFound},
		{gocb.ReplaceSpec("", []int{1}, nil), `[1]`},
		{gocb.RemoveSpec("l[-1]", nil), `{"a":1,"l":[1]}`},
		{gocb.ArrayAppendSpec("l", []int{3, 4}, nil), `{"a":1,"l":[1,2,[3,4]]}`},
		{gocb.ArrayAppendSpec("l", []int{3, 4}, &gocb.ArrayAppendSpecOptions{HasMultiple: true}), `{"a":1,"l":[1,2,3,4]}`},
		{gocb.ArrayPrependSpec("l", 0, nil), `{"a":1,"l":[0,1,2]}`},
		{gocb.ArrayPrependSpec("m.n", 0, &gocb.ArrayPrependSpecOptions{CreatePath: true}), `{"a":1,"l":[1,2],"m":{"n":[0]}}`},
		{gocb.ArrayInsertSpec("l[1]", []int{8, 9}, &gocb.ArrayInsertSpecOptions{HasMultiple: true}), `{"a":1,"l":[1,8,9,2]}`},
		{gocb.ArrayAddUniqueSpec("l", 3, nil), `{"a":1,"l":[1,2,3]}`},
		{gocb.ArrayAddUniqueSpec("l", 2, nil), gocb.ErrPathExists},
		{gocb.IncrementSpec("a", 5, nil), `{"a":6,"l":[1,2]}`},
		{gocb.DecrementSpec("a", 5, nil), `{"a":-4,"l":[1,2]}`},
		{gocb.IncrementSpec("l", 5, nil), gocb.ErrPathMismatch},
	} {
		require.NoError(t, c.set("k", doc))
		_, err := c.collection.MutateIn("k", []gocb.MutateInSpec{
			gocb.UpsertSpec("seen", true, &gocb.UpsertSpecOptions{IsXattr: true}), one.spec,
		}, nil)
		want, changed := one.want.(string)
		if !changed {
			assert.ErrorIs(t, err, one.want.(error))
			want = doc
		} else {
			assert.NoError(t, err, want)
		}
		got, _, err := c.get("k")
		require.NoError(t, err)
		assert.JSONEq(t, want, got)
	}
}

func TestTheSDKRunsConditionalSubdocMutations(t *testing.T) {
	c := newWorld(t).sdk()
	change := func(key string, o gocb.MutateInOptions, specs ...gocb.MutateInSpec) (*gocb.MutateInResult, error) {
		return c.collection.MutateIn(key, specs, &o)
	}
	upsert := gocb.UpsertSpec("a.b", 1, nil)
	_, err := change("k", gocb.MutateInOptions{}, upsert)
	assert.ErrorIs(t, err, gocb.ErrDocumentNotFound)
	made, err := change("k", gocb.MutateInOptions{StoreSemantic: gocb.StoreSemanticsInsert}, upsert)
	require.NoError(t, err)
	_, err = change("k", gocb.MutateInOptions{StoreSemantic: gocb.StoreSemanticsInsert}, upsert)
	assert.ErrorIs(t, err, gocb.ErrDocumentExists)
	r, err := change("k", gocb.MutateInOptions{StoreSemantic: gocb.StoreSemanticsUpsert, DurabilityLevel: gocb.DurabilityLevelMajority},
		gocb.UpsertSpec("cas", gocb.MutationMacroCAS, &gocb.UpsertSpecOptions{IsXattr: true}), gocb.IncrementSpec("a.n", 3, nil))
	require.NoError(t, err)
	var n int
	require.NoError(t, r.ContentAt(1, &n))
	assert.Equal(t, 3, n)
	_, err = change("k", gocb.MutateInOptions{Cas: made.Cas()}, upsert)
	assert.ErrorIs(t, err, gocb.ErrDocumentExists, "the SDK's word for another CAS")

	_, err = change("k", gocb.MutateInOptions{Expiry: time.Hour}, upsert)
	require.NoError(t, err)
	r, err = change("k", gocb.MutateInOptions{PreserveExpiry: true}, upsert)
	require.NoError(t, err)
	got, err := c.collection.Get("k", &gocb.GetOptions{WithExpiry: true, Project: []string{"a.n"}})
	require.NoError(t, err)
	assert.Equal(t, r.Cas(), got.Cas())
	assert.NotZero(t, got.ExpiryTime())
}

func TestTheSDKRunsSubdocLookupsOnReplicas(t *testing.T) {
	c := newWorld(t).sdk()
	// ReplicateTo would not wait for the replica, because gocb counts the active too.
	_, err := c.collection.Upsert("k", json.RawMessage(`{"a":5}`), &gocb.UpsertOptions{PersistTo: 2})
	require.NoError(t, err)
	copies, err := c.collection.LookupInAllReplicas("k", []gocb.LookupInSpec{gocb.GetSpec("a", nil)}, nil)
	require.NoError(t, err)
	replicas := map[bool]int{}
	for r := copies.Next(); r != nil; r = copies.Next() {
		var a int
		require.NoError(t, r.ContentAt(0, &a))
		assert.Equal(t, 5, a)
		replicas[r.IsReplica()]++
	}
	assert.Equal(t, map[bool]int{false: 1, true: 1}, replicas)
}

// Transactions keep uncommitted changes in extended attributes, also of documents that
// do not exist yet.
func TestTheSDKRunsTransactions(t *testing.T) {
	w := newWorld(t)
	c := w.sdk()
	require.NoError(t, c.set("from", `{"balance":10}`))
	require.NoError(t, c.set("old", `{}`))
	transactions := w.connectBy("couchbase", gocb.SecurityConfig{}).Transactions()
	move := func(then error) error {
		_, err := transactions.Run(func(tx *gocb.TransactionAttemptContext) error {
			from, err := tx.Get(c.collection, "from")
			if err != nil {
				return err
			}
			if _, err := tx.Replace(from, json.RawMessage(`{"balance":3}`)); err != nil {
				return err
			}
			if _, err := tx.Insert(c.collection, "to", json.RawMessage(`{"balance":7}`)); err != nil {
				return err
			}
			old, err := tx.Get(c.collection, "old")
			if err != nil {
				return err
			}
			return errors.Join(tx.Remove(old), then)
		}, nil)
		return err
	}
	have := func(want map[string]string) {
		for key, want := range want {
			got, found, err := c.get(key)
			require.NoError(t, err)
			assert.Equal(t, want != "", found, key)
			assert.Equal(t, want, got, key)
		}
	}
	require.Error(t, move(errors.New("changed my mind")))
	have(map[string]string{"from": `{"balance":10}`, "to": "", "old": `{}`})
	require.NoError(t, move(nil))
	have(map[string]string{"from": `{"balance":3}`, "to": `{"balance":7}`, "old": ""})
}
