package kv_test

import (
	"bytes"
	"encoding/hex"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// wire decodes the hex of a frame; the opaque of a request is not compared.
func wire(t *testing.T, text string) []byte {
	t.Helper()
	b, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
	require.NoError(t, err)
	return b
}

func TestCommandsOnTheWire(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	ctx := t.Context()
	for _, tc := range []struct {
		name string
		call func() error
		want string
	}{
		{
			"SEQNO_PERSISTENCE", func() error { return c.SeqnoPersistence(ctx, 12, 0xfeeddeca) },
			"80 b7 0000 08 00 000c 00000008 00000000 0000000000000000 00000000feeddeca",
		},
		{
			"SET_VBUCKET without topology", func() error { return c.SetVBucket(ctx, 5, mcbp.VBucketReplica, nil) },
			"80 3d 0000 01 00 0005 00000001 00000000 0000000000000000 02",
		},
		{
			"SET_VBUCKET with one chain",
			func() error { return c.SetVBucket(ctx, 5, mcbp.VBucketActive, [][]string{{"n0", ""}}) },
			"80 3d 0000 01 01 0005 0000001b 00000000 0000000000000000 01" + hex.EncodeToString([]byte(`{"topology":[["n0",null]]}`)),
		},
		{
			"SET_VBUCKET with two chains",
			func() error { return c.SetVBucket(ctx, 5, mcbp.VBucketActive, [][]string{{"n0", "n1"}, {"n2", "n1"}}) },
			"80 3d 0000 01 01 0005 00000027 00000000 0000000000000000 01" +
				hex.EncodeToString([]byte(`{"topology":[["n0","n1"],["n2","n1"]]}`)),
		},
		{
			"GET_VBUCKET", func() error { _, err := c.VBucketState(ctx, 0x1234); return err },
			"80 3e 0000 00 00 1234 00000000 00000000 0000000000000000",
		},
		{
			"DEL_VBUCKET", func() error { return c.DeleteVBucket(ctx, 0x1234) },
			"80 3f 0000 00 00 1234 00000000 00000000 0000000000000000",
		},
		{
			"CREATE_BUCKET", func() error { return c.CreateBucket(ctx, "orders", "max_vbuckets=64") },
			"80 85 0006 00 00 0000 0000001b 00000000 0000000000000000" + hex.EncodeToString([]byte("ordersep.so\x00max_vbuckets=64")),
		},
		{
			"SELECT_BUCKET", func() error { return c.SelectBucket(ctx, "orders") },
			"80 89 0006 00 00 0000 00000006 00000000 0000000000000000" + hex.EncodeToString([]byte("orders")),
		},
		{
			"ENABLE_TRAFFIC", func() error { return c.EnableTraffic(ctx) },
			"80 ad 0000 00 00 0000 00000000 00000000 0000000000000000",
		},
		{
			"DISABLE_TRAFFIC", func() error { return c.DisableTraffic(ctx) },
			"80 ae 0000 00 00 0000 00000000 00000000 0000000000000000",
		},
		{
			"SET_CLUSTER_CONFIG", func() error { return c.SetClusterConfig(ctx, "b", 1, 258, []byte("{}")) },
			"80 b4 0001 10 01 0000 00000013 00000000 0000000000000000 0000000000000001 0000000000000102 62 7b7d",
		},
		{
			"SET", func() error { _, err := c.Set(ctx, 7, "k", []byte("v"), 9, 2, 3); return err },
			"80 01 0001 08 00 0007 0000000a 00000000 0000000000000009 00000002 00000003 6b 76",
		},
		{
			"ADD", func() error { _, err := c.Add(ctx, 7, "k", []byte("v"), 2, 3); return err },
			"80 02 0001 08 00 0007 0000000a 00000000 0000000000000000 00000002 00000003 6b 76",
		},
		{
			"REPLACE", func() error { _, err := c.Replace(ctx, 7, "k", []byte("v"), 9, 2, 3); return err },
			"80 03 0001 08 00 0007 0000000a 00000000 0000000000000009 00000002 00000003 6b 76",
		},
		{
			"DELETE", func() error { _, err := c.Delete(ctx, 7, "k", 9); return err },
			"80 04 0001 00 00 0007 00000001 00000000 0000000000000009 6b",
		},
		{
			"GET", func() error { _, err := c.Get(ctx, 7, "k"); return err },
			"80 00 0001 00 00 0007 00000001 00000000 0000000000000000 6b",
		},
		{
			"GET_FAILOVER_LOG", func() error { _, err := c.FailoverLog(ctx, 7); return err },
			"80 96 0000 00 00 0007 00000000 00000000 0000000000000000",
		},
		{
			"GET_CLUSTER_CONFIG", func() error { _, err := c.ClusterConfig(ctx); return err },
			"80 b5 0000 00 00 0000 00000000 00000000 0000000000000000",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			want := mcbp.Frame(wire(t, tc.want))
			s.on(want.Opcode(), value(nil))
			s.on(mcbp.OpGetVBucket, value([]byte{0, 0, 0, 1}))
			require.NoError(t, tc.call())
			got := bytes.Clone(s.last())
			clear(got[12:16])
			assert.Equal(t, []byte(want), got)

			s.on(want.Opcode(), status(mcbp.StatusTemporaryFailure))
			err := tc.call()
			require.ErrorIs(t, err, mcbp.StatusTemporaryFailure)
			var failed *kv.StatusError
			require.ErrorAs(t, err, &failed)
			assert.Equal(t, want.Opcode(), failed.Op)
			assert.Equal(t, want.VBucket(), failed.VB)
		})
	}
}

func TestDeletingMissingVBucketSucceeds(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	s.on(mcbp.OpDelVBucket, status(mcbp.StatusNotMyVBucket))
	require.NoError(t, c.DeleteVBucket(t.Context(), 5))
	s.on(mcbp.OpDelVBucket, status(mcbp.StatusInvalid))
	require.ErrorIs(t, c.DeleteVBucket(t.Context(), 5), mcbp.StatusInvalid)
}

func TestTheStateOfAVBucket(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	for number, want := range map[byte]mcbp.VBucketState{
		1: mcbp.VBucketActive, 2: mcbp.VBucketReplica, 3: mcbp.VBucketPending, 4: mcbp.VBucketDead,
	} {
		s.on(mcbp.OpGetVBucket, value([]byte{0, 0, 0, number}))
		state, err := c.VBucketState(t.Context(), 5)
		require.NoError(t, err)
		assert.Equal(t, want, state)
	}
	s.on(mcbp.OpGetVBucket, status(mcbp.StatusNotMyVBucket))
	state, err := c.VBucketState(t.Context(), 5)
	require.NoError(t, err)
	assert.Equal(t, mcbp.VBucketMissing, state)
	s.on(mcbp.OpGetVBucket, status(mcbp.StatusInvalid))
	_, err = c.VBucketState(t.Context(), 5)
	require.ErrorIs(t, err, mcbp.StatusInvalid)
	for why, answer := range map[string][]byte{
		"wrong length of a vbucket state": {0, 0, 1}, "unknown vbucket state 0": {0, 0, 0, 0}, "unknown vbucket state 257": {0, 0, 1, 1},
	} {
		s.on(mcbp.OpGetVBucket, value(answer))
		_, err = c.VBucketState(t.Context(), 5)
		var malformed *kv.ProtocolError
		require.ErrorAs(t, err, &malformed)
		assert.Equal(t, why, malformed.Why)
	}
}

func TestMutationToken(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	s.on(mcbp.OpSet, func(_ net.Conn, request mcbp.Frame) [][]byte {
		return answer(request, mcbp.Packet{CAS: 11, Extras: wire(t, "000000000000002a 0000000000000007")})
	})
	token, err := c.Set(t.Context(), 1, "k", nil, 0, 0, 0)
	require.NoError(t, err)
	assert.Equal(t, kv.MutationToken{UUID: 42, Seqno: 7, CAS: 11}, token)
	s.on(mcbp.OpSet, func(_ net.Conn, request mcbp.Frame) [][]byte { return answer(request, mcbp.Packet{CAS: 12}) })
	token, err = c.Set(t.Context(), 1, "k", nil, 0, 0, 0)
	require.NoError(t, err)
	assert.Equal(t, kv.MutationToken{CAS: 12}, token)
}

func TestLists(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	s.on(mcbp.OpGetFailoverLog, value(wire(t, "0000000000000002 0000000000000064 0000000000000001 0000000000000000")))
	log, err := c.FailoverLog(t.Context(), 1)
	require.NoError(t, err)
	assert.Equal(t, []kv.FailoverEntry{{UUID: 2, Seqno: 100}, {UUID: 1}}, log)

	// Without collections, GET_ALL_VB_SEQNOS only covers the default one, so STAT is used.
	s.on(mcbp.OpStat, stats("vb_1:high_seqno", "100", "vb_1", "active", "vb_7:high_seqno", "5", "vb_7", "dead", "vb_65535:high_seqno", "1",
		"vb_65535", "replica"))
	seqnos, err := c.AllVBSeqnos(t.Context())
	require.NoError(t, err)
	assert.Equal(t, map[uint16]uint64{1: 100, 65535: 1}, seqnos)

	var protocol *kv.ProtocolError
	s.on(mcbp.OpGetFailoverLog, value(make([]byte, 15)))
	_, err = c.FailoverLog(t.Context(), 1)
	require.ErrorAs(t, err, &protocol)
}

func TestClusterConfig(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	s.on(mcbp.OpGetClusterConfig, value([]byte(`{"rev":1}`)))
	config, err := c.ClusterConfig(t.Context())
	require.NoError(t, err)
	assert.JSONEq(t, `{"rev":1}`, string(config))
}

func TestVBucketDetails(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	s.on(mcbp.OpStat, stats(
		"vb_0", "active", "vb_0:high_seqno", "12", "vb_0:persistence_seqno", "11", "vb_0:uuid", "18446744073709551615",
		"vb_0:topology", `[["n0","n1"],["n2",null]]`, "vb_0:num_items", "10", "vb_0:high_prepared_seqno", "3", "vb_0:hash", "abc",
		"vb_1023", "replica", "vb_1023:topology", "null", "vb_70000", "dead", "something_else", "1",
	))
	got, err := c.VBuckets(t.Context())
	require.NoError(t, err)
	assert.Equal(t, map[uint16]kv.VBucketInfo{
		0: {
			State: mcbp.VBucketActive, Topology: [][]string{{"n0", "n1"}, {"n2", ""}}, HighSeqno: 12, PersistedSeqno: 11,
			HighPreparedSeqno: 3, UUID: 1<<64 - 1, NumItems: 10,
		},
		1023: {State: mcbp.VBucketReplica},
	}, got)
	assert.Equal(t, "vbucket-details", string(s.last().Key()))

	for _, bad := range [][]string{{"vb_0", "lost"}, {"vb_0:high_seqno", "-1"}, {"vb_0:topology", "[["}} {
		s.on(mcbp.OpStat, stats(append(bad, "vb_1", "active")...))
		_, err = c.VBuckets(t.Context())
		require.ErrorContains(t, err, bad[0])
	}
	s.on(mcbp.OpStat, stats())
	got, err = c.VBuckets(t.Context())
	require.NoError(t, err, "a call given up half-way leaves the connection usable")
	assert.Empty(t, got)
}

// groups answers STAT by group.
func groups(answers map[string][]string) reply {
	return func(conn net.Conn, request mcbp.Frame) [][]byte {
		pairs, ok := answers[string(request.Key())]
		if !ok {
			return status(mcbp.StatusKeyNotFound)(conn, request)
		}
		return stats(pairs...)(conn, request)
	}
}

// The high seqno that an engine reports can be the end of a snapshot that it is still receiving.
// Only the last received seqno shows whether everything has arrived.
func TestVBucketSeqnoReturnsTheLastReceivedSeqno(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	want := kv.SeqnoInfo{High: 80, SnapshotEnd: 200, Persisted: 11, UUID: 77, HighPrepared: 2}
	seqnos := []string{
		"vb_5:high_seqno", "200", "vb_5:last_persisted_seqno", "11", "vb_5:uuid",
		"77", "vb_5:high_prepared_seqno", "2", "vb_6:high_seqno", "1",
	}
	for version, answers := range map[string]map[string][]string{
		"8.0": {"vbucket-seqno 5": append([]string{"vb_5:abs_high_seqno", "80"}, seqnos...)},
		"7.2": {"vbucket-seqno 5": seqnos, "vbucket-durability-state 5": {"vb_5:high_seqno", "80", "vb_5", "replica"}},
	} {
		s.on(mcbp.OpStat, groups(answers))
		got, err := c.VBucketSeqno(t.Context(), 5)
		require.NoError(t, err, version)
		assert.Equal(t, want, got, version)
	}
	s.on(mcbp.OpStat, status(mcbp.StatusNotMyVBucket))
	_, err := c.VBucketSeqno(t.Context(), 5)
	require.EqualError(t, err, "STAT vb 5: not my vbucket (0x07)")
}

// `vbucket-details` without a number makes an engine open every data file of the bucket.
func TestListingVBucketStatesDoesNotRequestDetails(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	s.on(mcbp.OpStat, groups(map[string][]string{
		"vbucket-durability-state": {
			"vb_1:high_seqno", "12", "vb_1:topology", `[["n0"]]`, "vb_1:high_prepared_seqno", "3", "vb_1", "active",
			"vb_2:high_seqno", "80", "vb_2:topology", "null", "vb_2:high_prepared_seqno", "0", "vb_2", "replica",
		},
		"vbucket-seqno": {
			"vb_1:high_seqno", "13", "vb_1:last_persisted_seqno", "11", "vb_1:uuid", "7", "vb_1:high_completed_seqno", "2",
			"vb_2:high_seqno", "200", "vb_2:last_persisted_seqno", "50", "vb_2:uuid", "8", "vb_3:high_seqno", "1",
			"vb_2:last_persisted_snap_start", "40", "vb_2:last_persisted_snap_end", "200", "vb_2:max_visible_seqno", "78",
		},
		"vbucket-details 2": {"vb_2", "replica", "vb_2:num_items", "9"},
		"vbucket-details 3": {},
	}))
	got, err := c.VBucketStates(t.Context())
	require.NoError(t, err)
	assert.Equal(t, map[uint16]kv.VBucketInfo{
		1: {
			State: mcbp.VBucketActive, Topology: [][]string{{"n0"}}, HighSeqno: 12, CompleteSeqno: 12,
			HighPreparedSeqno: 3, HighCompletedSeqno: 2, PersistedSeqno: 11, UUID: 7,
		},
		2: {State: mcbp.VBucketReplica, HighSeqno: 80, SnapshotEnd: 200, CompleteSeqno: 40, PersistedSeqno: 50, VisibleSeqno: 78, UUID: 8},
	}, got)

	one, err := c.VBucketDetails(t.Context(), 2)
	require.NoError(t, err)
	assert.Equal(t, kv.VBucketInfo{State: mcbp.VBucketReplica, NumItems: 9}, one)
	_, err = c.VBucketDetails(t.Context(), 3)
	var incomplete *kv.ProtocolError
	require.ErrorAs(t, err, &incomplete)
}

// A copy with part of a snapshot may lack documents that older copies have.
func TestCopyWithPartialSnapshotIsCompleteUpToPreviousSnapshot(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	for name, test := range map[string]struct {
		prepared string
		seqnos   []string
		want     uint64
	}{
		"between snapshots":                      {"0", []string{"80", "80", "60", "0", "80"}, 80},
		"the next one began during the answer":   {"0", []string{"70", "80", "60", "0", "70"}, 70},
		"inside the first one":                   {"0", []string{"200", "80", "80", "0", "200"}, 0},
		"the disk is at the end of one":          {"0", []string{"200", "80", "70", "50", "70"}, 70},
		"the disk is inside one":                 {"0", []string{"200", "80", "75", "70", "200"}, 70},
		"durable writes are ahead of the disk":   {"72", []string{"200", "80", "0", "0", "0"}, 72},
		"nor does it have more than has arrived": {"0", []string{"200", "80", "90", "10", "90"}, 80},
	} {
		t.Run(name, func(t *testing.T) {
			var reported []string
			for i, key := range []string{
				"high_seqno", "abs_high_seqno", "last_persisted_seqno", "last_persisted_snap_start", "last_persisted_snap_end",
			} {
				reported = append(reported, "vb_5:"+key, test.seqnos[i])
			}
			s.on(mcbp.OpStat, groups(map[string][]string{
				"vbucket-durability-state": {"vb_5:high_seqno", "79", "vb_5:high_prepared_seqno", test.prepared, "vb_5", "replica"},
				"vbucket-seqno":            reported,
			}))
			got, err := c.VBucketStates(t.Context())
			require.NoError(t, err)
			assert.Equal(t, uint64(80), got[5].HighSeqno)
			assert.Equal(t, test.want, got[5].CompleteSeqno)
		})
	}
}

func TestTheBucketsOfANode(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	s.on(mcbp.OpListBuckets, value([]byte("orders stock")))
	names, err := c.Buckets(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []string{"orders", "stock"}, names)

	s.on(mcbp.OpStat, groups(map[string][]string{
		"bucket_details orders": {"orders", `{"state":"creating","clients":3,"name":"orders","type":"Couchbase","num_rejected":0}`},
		"bucket_details stock":  {"stock", "{"},
		"bucket_details none":   {},
		"warmup":                {"ep_warmup", "enabled", "ep_warmup_thread", "running", "ep_warmup_state", "loading data"},
	}))
	details, err := c.BucketDetails(t.Context(), "orders")
	require.NoError(t, err)
	assert.Equal(t, kv.BucketDetails{Name: "orders", State: kv.BucketCreating, Type: "Couchbase", Clients: 3}, details)
	_, err = c.BucketDetails(t.Context(), "missing")
	require.ErrorIs(t, err, mcbp.StatusKeyNotFound)
	for _, bad := range []string{"stock", "none"} {
		_, err = c.BucketDetails(t.Context(), bad)
		require.Error(t, err, bad)
	}

	w, err := c.Warmup(t.Context())
	require.NoError(t, err)
	assert.Equal(t, kv.Warmup{State: "loading data"}, w)
	s.on(mcbp.OpStat, stats("ep_warmup_thread", "complete"))
	w, err = c.Warmup(t.Context())
	require.NoError(t, err)
	assert.Equal(t, kv.Warmup{Complete: true}, w)
	for _, test := range []struct {
		oom, keys, eviction string
		short               bool
	}{
		{"3", "70", "value_only", true},
		{"3", "100", "value_only", false},
		{"3", "70", "full_eviction", false},
		{"0", "70", "value_only", false},
	} {
		s.on(mcbp.OpStat, stats("ep_warmup_thread", "complete", "ep_warmup_oom", test.oom, "ep_warmup_key_count", test.keys,
			"ep_warmup_estimated_key_count", "100", "ep_item_eviction_policy", test.eviction))
		w, err = c.Warmup(t.Context())
		require.NoError(t, err)
		assert.Equal(t, kv.Warmup{Complete: true, OutOfMemory: test.short}, w, test)
	}
	s.on(mcbp.OpStat, status(mcbp.StatusKeyNotFound))
	w, err = c.Warmup(t.Context())
	require.NoError(t, err)
	assert.True(t, w.Complete, "nothing on disk, nothing to read")
	s.on(mcbp.OpStat, stats())
	_, err = c.Warmup(t.Context())
	require.Error(t, err)
}

// Characters that would end a value, or be trimmed, must be escaped in the list that
// creates a bucket.
func TestBucketConfigValuesAreEscaped(t *testing.T) {
	assert.Equal(t, `/data/a\;b\\c=d`, kv.EscapeConfig(`/data/a;b\c=d`))
	assert.Equal(t, `\ x\ `, kv.EscapeConfig(" x "))
}

func TestTakeoverEstimate(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	s.on(mcbp.OpStat, stats("name", "x", "status", "in-memory", "estimate", "42", "backfillRemaining", "unknown"))
	got, err := c.TakeoverEstimate(t.Context(), 5, "replication:a->b:orders")
	require.NoError(t, err)
	assert.Equal(t, kv.Estimate{Status: "in-memory", Items: 42}, got)
	assert.Equal(t, "dcp-vbtakeover 5 replication:a->b:orders", string(s.last().Key()))
	s.on(mcbp.OpStat, stats("status", "connection_does_not_exist", "estimate", "0"))
	got, err = c.TakeoverEstimate(t.Context(), 5, "x")
	require.NoError(t, err)
	assert.Equal(t, kv.Estimate{Status: "connection_does_not_exist"}, got)
}

// A missing statistic must not be read as 0, or a wait for 0 would end at once.
func TestAMissingStatisticIsAnError(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	for name, answer := range map[string][]string{
		"nothing":              nil,
		"no high seqno":        {"vb_5:last_persisted_seqno", "11", "vb_6:high_seqno", "1"},
		"no persisted seqno":   {"vb_5:high_seqno", "12"},
		"an estimate, no word": {"estimate", "0"},
		"a word, no estimate":  {"status", "in-memory"},
	} {
		s.on(mcbp.OpStat, stats(answer...))
		_, err := c.VBucketSeqno(t.Context(), 5)
		var incomplete *kv.ProtocolError
		require.ErrorAs(t, err, &incomplete, name)
		_, err = c.TakeoverEstimate(t.Context(), 5, "x")
		require.ErrorAs(t, err, &incomplete, name)
	}
	require.NoError(t, c.Err(), "the connection is as good as before")
}

func TestDCPConnections(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	s.on(mcbp.OpStat, stats(
		"ep_dcp_count", "2", "eq_dcpq:replication:a->b:orders:type", "producer", "eq_dcpq:replication:a->b:orders:stream_5_opaque", "1",
		"eq_dcpq:replication:c->a:orders/3:type", "consumer", "eq_dcpq:x:stream_type", "no",
		// Engines report two connections of the same name under the same keys.
		"eq_dcpq:replication:c->a:orders/3:type", "consumer",
	))
	got, err := c.DCPConnections(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []kv.DCPConnection{
		{Name: "replication:a->b:orders", Type: "producer"}, {Name: "replication:c->a:orders/3", Type: "consumer"},
	}, got)
}

func TestDCPTakeovers(t *testing.T) {
	s := newServer(t)
	c := s.connect()
	taken := func(answer ...string) map[string][]uint16 {
		s.on(mcbp.OpStat, stats(answer...))
		got, err := c.DCPTakeovers(t.Context())
		require.NoError(t, err)
		return got
	}
	const open, closing, stream = "eq_dcpq:a->b:x/1:pending_disconnect", "eq_dcpq:a->b:x/1:pending_disconnect", "eq_dcpq:a->b:x/1:stream_"
	assert.Equal(t, map[string][]uint16{"a->b:x/1": {5, 6}}, taken(
		open, "false", stream+"5_flags", "1", stream+"6_flags", "17", stream+"7_flags", "0", stream+"5_opaque", "1", stream+"x_flags", "1",
	))
	assert.Empty(t, taken(closing, "true", stream+"5_flags", "1"))
	assert.Empty(t, taken(closing, "true", open, "false", stream+"5_flags", "0"))
	assert.Equal(t, map[string][]uint16{"a->b:x/1": {5}},
		taken(closing, "true", open, "false", stream+"5_flags", "1"), "it may be either's")
	s.on(mcbp.OpStat, stats(open, "false", stream+"5_flags", "odd"))
	_, err := c.DCPTakeovers(t.Context())
	var malformed *kv.ProtocolError
	require.ErrorAs(t, err, &malformed)
}
