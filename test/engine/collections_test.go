package engine

import (
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// manifest builds a manifest. The given collections go into the default scope, and those after a
// "|" into the scope "shop", which has ID 9.
func manifest(uid uint64, collections string) kv.Manifest {
	list := func(words string) string {
		var out []string
		for word := range strings.FieldsSeq(words) {
			name, id, _ := strings.Cut(word, ":")
			out = append(out, fmt.Sprintf(`{"name":%q,"uid":%q}`, name, id))
		}
		return "[" + strings.Join(out, ",") + "]"
	}
	inDefault, inShop, shop := strings.Cut(collections, "|")
	text := fmt.Sprintf(`{"uid":"%x","scopes":[{"name":"_default","uid":"0","collections":%s}`, uid, list("_default:0 "+inDefault))
	if shop {
		text += fmt.Sprintf(`,{"name":"shop","uid":"9","collections":%s}`, list(inShop))
	}
	return kv.Manifest{UID: uid, Text: []byte(text + "]}")}
}

// scopesIn are the scopes in a manifest, whose order has no meaning.
func scopesIn(t *testing.T, text []byte) []any {
	var m struct {
		Scopes []any `json:"scopes"`
	}
	require.NoError(t, json.Unmarshal(text, &m))
	return m.Scopes
}

const (
	orders = 8
	carts  = 10
)

func collectionKey(collection uint32, key string) []byte {
	return append(mcbp.AppendCollectionID(nil, collection), key...)
}

func (p *peer) answer(request *mcbp.Packet) mcbp.Frame {
	p.send(request.Frame())
	return p.until(request.Opcode, true)
}

func (p *peer) put(vb uint16, collection uint32, key string) mcbp.Status {
	return p.ask(&mcbp.Packet{
		Opcode: mcbp.OpSet, VBucket: vb, Key: collectionKey(collection, key), Extras: make([]byte, 8), Value: []byte("1"),
	})
}

func (p *peer) has(vb uint16, collection uint32, key string) mcbp.Status {
	return p.ask(&mcbp.Packet{Opcode: mcbp.OpGet, VBucket: vb, Key: collectionKey(collection, key)})
}

// A new bucket has manifest 0, with the default collection.
func TestNewBucketHasDefaultManifest(t *testing.T) {
	b := createBucket(t)
	manifest, err := b.Manifest(t.Context())
	require.NoError(t, err)
	assert.Zero(t, manifest.UID)
	assert.Contains(t, string(manifest.Text), `"_default"`)
}

// A node knows exactly the collections in its manifest, by name and by number. It refuses an older
// manifest, and one that contradicts it.
func TestANodeServesTheCollectionsOfItsManifest(t *testing.T) {
	b := createServing(t)
	client := greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections, mcbp.FeatureJSON)
	id := func(opcode mcbp.Opcode, path string) string {
		f := client.answer(&mcbp.Packet{Opcode: opcode, Value: []byte(path)})
		return fmt.Sprintf("%#x %s", uint16(f.Status()), hex.EncodeToString(f.Extras()))
	}
	assert.Equal(t, "0x88 ", id(mcbp.OpGetCollectionID, "_default.orders"))
	assert.Equal(t, mcbp.StatusUnknownCollection, client.put(3, orders, "k"))

	require.NoError(t, b.SetManifest(t.Context(), manifest(2, "orders:8 | carts:a")))
	assert.Equal(t, "0x0 000000000000000200000008", id(mcbp.OpGetCollectionID, "_default.orders"))
	assert.Equal(t, "0x0 000000000000000200000008", id(mcbp.OpGetCollectionID, ".orders"))
	assert.Equal(t, "0x0 00000000000000020000000a", id(mcbp.OpGetCollectionID, "shop.carts"))
	assert.Equal(t, "0x0 000000000000000200000009", id(mcbp.OpGetScopeID, "shop"))
	assert.Equal(t, "0x0 000000000000000200000009", id(mcbp.OpGetScopeID, "shop.carts"))
	assert.Equal(t, "0x0 000000000000000200000000", id(mcbp.OpGetScopeID, ""))
	assert.Equal(t, "0x88 ", id(mcbp.OpGetCollectionID, "shop.orders"))
	assert.Equal(t, "0x8c ", id(mcbp.OpGetCollectionID, "mall.orders"))
	assert.Equal(t, "0x8c ", id(mcbp.OpGetScopeID, "mall"))
	assert.Equal(t, "0x4 ", id(mcbp.OpGetCollectionID, "shop"))
	assert.Equal(t, "0x4 ", id(mcbp.OpGetCollectionID, "shop.car ts"))
	assert.Equal(t, mcbp.StatusSuccess, client.put(3, orders, "k"))
	assert.Equal(t, mcbp.StatusSuccess, client.put(3, carts, "k"))
	assert.Equal(t, mcbp.StatusKeyNotFound, client.has(3, 0, "k"), "equal keys in other collections are other documents")
	assert.Equal(t, mcbp.StatusInvalid, client.put(3, 1, "k"), "a reserved number")
	assert.Equal(t, mcbp.StatusInvalid, client.put(3, orders, strings.Repeat("k", 247)))
	assert.Equal(t, mcbp.StatusSuccess, client.put(3, orders, strings.Repeat("k", 246)))
	found, err := b.Manifest(t.Context())
	require.NoError(t, err)
	assert.EqualValues(t, 2, found.UID)
	assert.ElementsMatch(t, scopesIn(t, manifest(2, "orders:8 | carts:a").Text), scopesIn(t, found.Text))

	unknown := client.answer(&mcbp.Packet{Opcode: mcbp.OpGet, VBucket: 3, Key: collectionKey(99, "k")})
	assert.Equal(t, mcbp.StatusUnknownCollection, unknown.Status())
	assert.Equal(t, mcbp.DatatypeJSON, unknown.Datatype())
	assert.JSONEq(t, `{"error":{"context":"Unknown scope or collection in operation"},"manifest_uid":"2"}`, string(unknown.Value()))

	for name, next := range map[string]kv.Manifest{
		"older":     manifest(1, ""),
		"the other": manifest(2, "orders:8"),
		"renamed":   manifest(3, "offers:8"),
		"moved":     manifest(3, "| orders:8"),
	} {
		assert.ErrorIs(t, b.SetManifest(t.Context(), next), mcbp.StatusManifestAhead, name)
	}
	assert.NoError(t, b.SetManifest(t.Context(), manifest(2, "orders:8 | carts:a")), "again")
	assert.ErrorIs(t, b.SetManifest(t.Context(), kv.Manifest{Text: []byte(`{"uid":"3"}`)}), mcbp.StatusInvalid)
}

// A dropped collection is gone for clients at once, and stays so. Others keep their documents, also
// over a restart.
func TestADroppedCollectionIsGone(t *testing.T) {
	b := createServing(t)
	client := greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections)
	require.NoError(t, b.SetManifest(t.Context(), manifest(1, "orders:8 | carts:a")))
	for _, collection := range []uint32{0, orders, carts} {
		require.Equal(t, mcbp.StatusSuccess, client.put(3, collection, "k"))
	}
	require.NoError(t, b.SetManifest(t.Context(), manifest(2, "orders:8")))
	poll := func() []mcbp.Status {
		return []mcbp.Status{client.has(3, 0, "k"), client.has(3, orders, "k"), client.has(3, carts, "k")}
	}
	want := []mcbp.Status{mcbp.StatusSuccess, mcbp.StatusSuccess, mcbp.StatusUnknownCollection}
	assert.Equal(t, want, poll())
	assert.Equal(t, mcbp.StatusUnknownCollection, client.put(3, carts, "k"))
	b.node.mustBeOurs(t)
	info, err := b.VBucketSeqno(t.Context(), 3)
	require.NoError(t, err)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, info.High))
	b.restart()
	b.create()
	b.admit()
	client = greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections)
	assert.Equal(t, want, poll())
}

// An engine doesn't check that a manifest was made from its current one.
func TestAnyHigherUIDDropsWhatItOmits(t *testing.T) {
	b := createServing(t)
	client := greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections)
	require.NoError(t, b.SetManifest(t.Context(), manifest(1, "orders:8")))
	require.Equal(t, mcbp.StatusSuccess, client.put(3, orders, "k"))
	require.NoError(t, b.SetManifest(t.Context(), manifest(100, "carts:a")))
	assert.Equal(t, mcbp.StatusUnknownCollection, client.has(3, orders, "k"))
	require.NoError(t, b.SetManifest(t.Context(), manifest(101, "orders:8 carts:a")))
	assert.Equal(t, mcbp.StatusKeyNotFound, client.has(3, orders, "k"), "its documents don't return with it")
}

// restartWith restarts the node, and creates the bucket with a manifest, or without one.
func (b *bucket) restartWith(m ...kv.Manifest) (client *peer) {
	plain := b.config
	defer func() { b.config = plain }()
	for _, m := range m {
		b.config += ";collection_manifest=" + base64.RawURLEncoding.EncodeToString(m.Text)
	}
	b.stopAndLoad()
	b.admit()
	return greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections)
}

// The manifest that comes with a bucket only changes the copies if its uid is higher than theirs.
// 7.6 ignores it.
func TestABucketIsCreatedWithAManifest(t *testing.T) {
	b := createRestartable(t)
	require.NoError(t, b.SetManifest(t.Context(), manifest(2, "orders:8")))
	require.Equal(t, mcbp.StatusSuccess, greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections).put(3, orders, "k"))
	for _, uid := range []uint64{1, 2} {
		assert.Equal(t, mcbp.StatusSuccess, b.restartWith(manifest(uid, "")).has(3, orders, "k"), "uid %d", uid)
	}
	want := mcbp.StatusUnknownCollection
	if b.node.is76(t) {
		want = mcbp.StatusSuccess
	}
	assert.Equal(t, want, b.restartWith(manifest(3, "")).has(3, orders, "k"))
}

func TestACopyReportsItsCollectionsAfterARestart(t *testing.T) {
	b := createRestartable(t)
	limited := manifest(2, "orders:8 | carts:a")
	limited.Text = []byte(strings.Replace(string(limited.Text), `"uid":"8"`, `"uid":"8","maxTTL":0`, 1))
	require.NoError(t, b.SetManifest(t.Context(), limited))
	b.restartWith()
	for key, want := range map[string]string{
		"manifest:uid": "2", "0x8:name": "orders", "0x8:maxTTL": "0", "0xa:name": "carts", "0xa:scope": "0x9", "0xa:maxTTL": "",
	} {
		assert.Equal(t, want, b.stat("collections-details 3", "vb_3:"+key), key)
	}
	assert.Equal(t, "2", b.stat("scopes-details 3", "vb_3:manifest:uid"))
	assert.Equal(t, "shop", b.stat("scopes-details 3", "vb_3:0x9:name:"))
	assert.NoError(t, b.SetManifest(t.Context(), limited))
}

func TestAnIDIsFreeAfterAManifestWithoutIt(t *testing.T) {
	const id = 0x1000
	b := createServing(t)
	client := greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections)
	require.NoError(t, b.SetManifest(t.Context(), manifest(1, "orders:1000")))
	require.Equal(t, mcbp.StatusSuccess, client.put(3, id, "old"))
	require.NoError(t, b.SetManifest(t.Context(), manifest(2, "")))
	require.NoError(t, b.SetManifest(t.Context(), manifest(3, "offers:1000")))
	assert.Equal(t, mcbp.StatusSuccess, client.put(3, id, "new"))
	assert.Equal(t, mcbp.StatusKeyNotFound, client.has(3, id, "old"))
	assert.Equal(t, mcbp.StatusSuccess, client.has(3, id, "new"))
}

// A replica that has the old name thus gets a second creation of the ID. Its flusher throws an
// exception on that, even if the name is the same, and writes nothing more.
func TestABackfillOmitsTheDropOfAnIDThatWasReused(t *testing.T) {
	b := createRestartable(t)
	for _, m := range []kv.Manifest{manifest(1, "orders:8"), manifest(2, ""), manifest(3, "offers:8")} {
		require.NoError(t, b.SetManifest(t.Context(), m))
	}
	require.Equal(t, mcbp.StatusSuccess, b.restartWith(manifest(3, "offers:8")).put(3, orders, "k"))
	status, next := b.stream("backfill", "")
	require.Equal(t, mcbp.StatusSuccess, status)
	assert.Equal(t, `3: collection begins "offers" manifest 3, scope 0, collection 8`, next())
	assert.Equal(t, "4: 086b", next())
}

func TestUnknownKeysInAManifestAreIgnored(t *testing.T) {
	b := createRestartable(t)
	extended := manifest(1, "orders:8")
	extended.Text = append([]byte(`{"sharing":{"agreed":1,"seen":{"n0":1}},`), extended.Text[1:]...)
	require.NoError(t, b.SetManifest(t.Context(), extended))
	assert.NoError(t, b.SetManifest(t.Context(), manifest(1, "orders:8")), "it counts as the same")
	assert.Equal(t, mcbp.StatusSuccess, b.restartWith(extended).put(3, orders, "k"))
}

// A collection can limit how long its documents live.
func TestACollectionLimitsExpiry(t *testing.T) {
	b := createServing(t)
	limited := manifest(1, "orders:8")
	limited.Text = []byte(strings.Replace(string(limited.Text), `"uid":"8"`, `"uid":"8","maxTTL":1000`, 1))
	require.NoError(t, b.SetManifest(t.Context(), limited))
	client := greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections)
	expires := func(collection uint32) bool {
		require.Equal(t, mcbp.StatusSuccess, client.put(3, collection, "k"))
		meta := client.answer(&mcbp.Packet{Opcode: mcbp.OpGetMeta, VBucket: 3, Key: collectionKey(collection, "k")})
		require.Equal(t, mcbp.StatusSuccess, meta.Status())
		return hex.EncodeToString(meta.Extras()[8:12]) != "00000000"
	}
	assert.True(t, expires(orders))
	assert.False(t, expires(0))
}

// stream opens a stream from the start and returns a function that describes what comes next,
// without the snapshots.
func (b *bucket) stream(name, filter string) (status mcbp.Status, next func() string) {
	p := b.dcp(name, kv.Producer)
	p.send(mcbp.StreamRequest{
		VBucket: 3, Opaque: mcbp.Opaque{7}, End: mcbp.EndSeqnoForever, Value: []byte(filter), Unmarked: true,
	}.Append(nil))
	status = p.until(mcbp.OpDCPStreamReq, true).Status()
	return status, func() string {
		for {
			switch f := p.next(); f.Opcode() {
			case mcbp.OpDCPMutation:
				m, err := mcbp.ParseMutation(f)
				require.NoError(b.t, err)
				return fmt.Sprintf("%d: %x", m.BySeqno, m.Key)
			case mcbp.OpDCPSystemEvent:
				m, err := mcbp.ParseSystemEvent(f)
				require.NoError(b.t, err)
				packed, _ := m.Packed()
				return fmt.Sprintf("%d: %v %q manifest %d, scope %d, collection %d",
					m.BySeqno, m.Event, m.Key, packed.Manifest, packed.Scope, packed.Collection)
			case mcbp.OpDCPStreamEnd:
				m, err := mcbp.ParseStreamEnd(f)
				require.NoError(b.t, err)
				return "end: " + m.Reason.String()
			}
		}
	}
}

// Collection events are ordered with the changes of documents. A stream can be limited to some
// collections, or to a scope, and ends when these are gone.
func TestStreamsCarryCollectionEvents(t *testing.T) {
	b := createServing(t)
	client := greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections)
	status, everything := b.stream("everything", "")
	require.Equal(t, mcbp.StatusSuccess, status)
	set := func(m kv.Manifest) { require.NoError(t, b.SetManifest(t.Context(), m)) }

	set(manifest(1, "|"))
	assert.Equal(t, `1: scope created "shop" manifest 1, scope 9, collection 0`, everything())
	set(manifest(2, "| carts:a"))
	assert.Equal(t, `2: collection begins "carts" manifest 2, scope 9, collection 10`, everything())
	set(manifest(3, "orders:8 | carts:a"))
	assert.Equal(t, `3: collection begins "orders" manifest 3, scope 0, collection 8`, everything())
	for i, collection := range []uint32{0, orders, carts} {
		require.Equal(t, mcbp.StatusSuccess, client.put(3, collection, "k"))
		assert.Equal(t, fmt.Sprintf("%d: %02x6b", 4+i, collection), everything())
	}

	status, shop := b.stream("shop", `{"scope":"9"}`)
	require.Equal(t, mcbp.StatusSuccess, status)
	assert.Equal(t, `1: scope created "shop" manifest 1, scope 9, collection 0`, shop())
	assert.Equal(t, `2: collection begins "carts" manifest 2, scope 9, collection 10`, shop())
	assert.Equal(t, "6: 0a6b", shop())
	status, inOrders := b.stream("orders", `{"collections":["8"]}`)
	require.Equal(t, mcbp.StatusSuccess, status)
	assert.Equal(t, `3: collection begins "orders" manifest 3, scope 0, collection 8`, inOrders())
	assert.Equal(t, "5: 086b", inOrders())
	for filter, want := range map[string]mcbp.Status{
		`{"collections":["63"]}`:            mcbp.StatusUnknownCollection,
		`{"scope":"63"}`:                    mcbp.StatusUnknownScope,
		`{"scope":"9","collections":["8"]}`: mcbp.StatusInvalid,
		`{"collections":"8"}`:               mcbp.StatusInvalid,
		`{"other":"8"}`:                     mcbp.StatusInvalid,
		`{"sid":1}`:                         mcbp.StatusStreamIDInvalid,
	} {
		status, _ := b.stream("refused", filter)
		assert.Equal(t, want, status, filter)
	}

	set(manifest(4, "| carts:a"))
	assert.Equal(t, `7: collection ends "" manifest 4, scope 0, collection 8`, everything())
	assert.Equal(t, `7: collection ends "" manifest 4, scope 0, collection 8`, inOrders())
	assert.Equal(t, "end: "+mcbp.EndFilterEmpty.String(), inOrders())
	set(manifest(5, ""))
	for _, next := range []func() string{everything, shop} {
		assert.Equal(t, `8: collection ends "" manifest 4, scope 9, collection 10`, next())
		assert.Equal(t, `9: scope dropped "" manifest 5, scope 9, collection 0`, next())
	}
	assert.Equal(t, "end: "+mcbp.EndFilterEmpty.String(), shop())
}

// A replica has the collections that its producer streams to it, with their documents, and serves
// them once it is active, whatever its node's manifest says.
func TestAReplicaFollowsTheCollectionsOfItsProducer(t *testing.T) {
	b := createBucket(t)
	b.become(3, mcbp.VBucketReplica)
	producer := b.dcp("replication:collections", kv.Consumer)
	request := producer.feed(3, 0)
	out := mcbp.SnapshotMarker{
		VBucket: 3, Opaque: request.Opaque, Version: mcbp.MarkerV20, End: 5, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint,
	}.Append(nil)
	event := func(seqno uint64, id mcbp.EventID, name, value string) {
		flat, err := hex.DecodeString(value)
		require.NoError(t, err)
		m := mcbp.SystemEvent{
			VBucket: 3, Opaque: request.Opaque, BySeqno: seqno, Event: id, Version: mcbp.EventFlatBuffers, Key: []byte(name), Value: flat,
		}
		out = m.Append(out)
	}
	document := func(seqno uint64, collection uint32) {
		m := mcbp.Mutation{
			VBucket: 3, Opaque: request.Opaque, BySeqno: seqno, RevSeqno: 1, CAS: seqno << 16, Key: collectionKey(collection, "k"),
			Value: []byte("1"), Datatype: mcbp.DatatypeJSON,
		}
		out = m.Append(out)
	}
	event(1, mcbp.EventScopeCreate, "shop",
		"140000000a00200004000c00180000000000000010000000010000000000000009000000000000000000000008000000000000000400000073686f7000")
	event(2, mcbp.EventCollectionBegin, "carts",
		"140000001000200004000c0010001c0014001800100000000200000000000000090000000a00000000000000080000000000000005000000636172747300")
	document(3, carts)
	document(4, 0)
	event(5, mcbp.EventCollectionEnd, "", // of a collection that was created and dropped before
		"140000000a00200004000c00100000000000000010000000030000000000000000000000080000000000000008000000000000000000000000")
	producer.send(out)
	eventually(t, "everything has arrived", func() bool {
		info, err := b.VBucketDetails(t.Context(), 3)
		require.NoError(t, err)
		return info.HighSeqno == 5
	})
	require.NoError(t, producer.conn.Close())
	b.serve()
	client := greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections)
	assert.Equal(t, mcbp.StatusSuccess, client.has(3, carts, "k"))
	assert.Equal(t, mcbp.StatusSuccess, client.has(3, 0, "k"))
	assert.Equal(t, mcbp.StatusUnknownCollection, client.has(3, orders, "k"))
}

// Statistics name scopes and collections by their numbers.
func TestStatisticsOfCollections(t *testing.T) {
	b := createServing(t)
	require.NoError(t, b.SetManifest(t.Context(), manifest(2, "orders:8 | carts:a")))
	client := greeted(b, mcbp.FeatureXerror, mcbp.FeatureCollections)
	for _, key := range []string{"k1", "k2"} {
		require.Equal(t, mcbp.StatusSuccess, client.put(3, carts, key))
	}
	info, err := b.VBucketSeqno(t.Context(), 3)
	require.NoError(t, err)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, info.High))
	for group, want := range map[string]map[string]string{
		"collections": {
			"manifest_uid": "2", "0x9:0xa:name": "carts", "0x9:0xa:scope_name": "shop", "0x9:0xa:items": "2", "0x0:0x8:items": "0",
		},
		"collections shop.carts": {"manifest_uid": "", "0x9:0xa:name": "carts", "0x9:0xa:items": "2", "0x0:0x8:items": ""},
		"collections-byid 0xa":   {"0x9:0xa:name": "carts", "0x9:0xa:items": "2", "0x0:0x8:items": ""},
		"collections-details 3":  {"vb_3:collections": "3", "vb_3:manifest:uid": "2", "vb_3:0xa:scope": "0x9", "vb_3:0xa:items": "2"},
		"scopes":                 {"manifest_uid": "2", "0x9:name": "shop", "0x9:collections": "1", "0x9:items": "2"},
		"scopes shop":            {"0x9:name": "shop", "0x9:items": "2", "0x0:items": ""},
		"scopes-byid 0x9":        {"0x9:name": "shop", "0x9:items": "2", "0x0:items": ""},
	} {
		found := map[string]string{}
		require.NoError(t, b.Stats(t.Context(), group, func(key, value string) { found[key] = value }), group)
		for key, value := range want {
			assert.Equal(t, value, found[key], "%s: %s", group, key)
		}
	}
	for group, want := range map[string]mcbp.Status{
		"collections shop.none": mcbp.StatusUnknownCollection, "collections none.x": mcbp.StatusUnknownScope,
		"collections-byid 0x63": mcbp.StatusUnknownCollection,
		"collections-byid x":    mcbp.StatusInvalid, "scopes none": mcbp.StatusUnknownScope,
		"collections-details 9": mcbp.StatusNotMyVBucket,
	} {
		assert.ErrorIs(t, b.Stats(t.Context(), group, func(string, string) {}), want, group)
	}
}

// A client that waits for a durable write in a collection that is dropped gets an answer, and later
// writes are not held up.
func TestDroppingCollectionEndsPendingDurableWrite(t *testing.T) {
	b := createBucket(t)
	require.NoError(t, b.SetVBucket(t.Context(), 3, mcbp.VBucketActive, [][]string{{b.node.name, "missing"}}))
	b.admit()
	require.NoError(t, b.SetManifest(t.Context(), manifest(1, "orders:8")))
	features := []mcbp.Feature{mcbp.FeatureXerror, mcbp.FeatureCollections, mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication}
	waiting, other := greeted(b, features...), greeted(b, features...)
	waiting.send((&mcbp.Packet{
		Magic: mcbp.MagicFramingRequest, FramingExtras: []byte{0x11, byte(mcbp.DurabilityMajority)}, Opcode: mcbp.OpSet, VBucket: 3,
		Key: collectionKey(orders, "k"), Extras: make([]byte, 8),
	}).Frame())
	eventually(t, "it is prepared", func() bool { return other.put(3, orders, "k") == mcbp.StatusSyncWriteInProgress })
	require.NoError(t, b.SetManifest(t.Context(), manifest(2, "")))
	assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, waiting.until(mcbp.OpSet, true).Status())

	b.become(3, mcbp.VBucketActive)
	durable := &mcbp.Packet{
		Magic: mcbp.MagicFramingRequest, FramingExtras: []byte{0x11, byte(mcbp.DurabilityMajority)}, Opcode: mcbp.OpSet, VBucket: 3,
		Key: collectionKey(0, "k"), Extras: make([]byte, 8),
	}
	assert.Equal(t, mcbp.StatusSuccess, other.ask(durable))
}
