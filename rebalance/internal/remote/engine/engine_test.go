package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var codecs = errdata.Codecs{
	Known:   append(Errors(), errdata.Common()...),
	Unknown: func(text string, _ []error) error { return errors.New(text) },
}

// agent is an engine with the agent side of this package, and a manager's connection to it.
type agent struct {
	node   *kvnode.Node
	engine *Engine
	// away means that the agent does not answer.
	away atomic.Bool
	// waiting receives a signal from each request that blocks because of away.
	waiting chan struct{}
}

var account = kv.Credentials{User: "agent", Password: "right"}

// start starts an engine with one bucket of four vbuckets.
func start(t *testing.T, o kvnode.Options) *agent {
	t.Helper()
	o.Name, o.User, o.Password = "n1", account.User, account.Password
	node, err := kvnode.Start(o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, node.Close()) })
	b := &agent{node: node, waiting: make(chan struct{})}
	b.engine = New(Options{
		Node: "n1", Endpoint: b.endpoint, Frozen: 10 * time.Second, Log: slog.New(slog.DiscardHandler),
		At: func(addr string) kv.Endpoint {
			at := b.endpoint()
			at.Addr = addr
			return at
		},
		Dial: new(engineconn.Connections).Dial(func(string) (func() kv.Endpoint, bool) { return b.endpoint, true }, nil),
	})
	t.Cleanup(func() { require.NoError(t, b.engine.Close()) })
	require.NoError(t, b.direct(t, "").CreateBucket(t.Context(), "orders", "max_vbuckets=4"))
	return b
}

func (b *agent) endpoint() kv.Endpoint {
	return kv.Endpoint{Node: "n1", Addr: b.node.Addr(), Credentials: account}
}

// call carries a request to the agent and back, as plain data.
func (b *agent) call(ctx context.Context, node, request, bucket string, args, answer any) error {
	if b.away.Load() {
		select {
		case b.waiting <- struct{}{}:
		case <-ctx.Done():
		}
		<-ctx.Done()
		return context.Cause(ctx)
	}
	handler, known := b.engine.Handlers()[request]
	if node != "n1" || !known {
		return fmt.Errorf("no %s at %s", request, node)
	}
	sent, err := json.Marshal(args)
	if err != nil {
		return err
	}
	value, err := handler.Do(ctx, bucket, sent)
	if err != nil {
		text, failed := json.Marshal(codecs.Encode(err))
		if failed != nil {
			return failed
		}
		var data errdata.Data
		if err := json.Unmarshal(text, &data); err != nil {
			return err
		}
		return codecs.Decode(&data)
	}
	var text []byte // of no value
	if value != nil {
		text, err = json.Marshal(value)
	}
	if err != nil || answer == nil {
		return err
	}
	return json.Unmarshal(text, answer)
}

func (b *agent) direct(t *testing.T, bucket string) engineconn.KV {
	t.Helper()
	server := engineconn.New(b.endpoint, bucket, nil)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	return server
}

// ask returns a function that sends a command and returns its answer.
func ask[R any](c enginecmd.Command[R]) func(ctx context.Context, send enginecmd.Send) (any, error) {
	return func(ctx context.Context, send enginecmd.Send) (any, error) {
		return enginecmd.Ask(ctx, send, 0, "n1", "orders", c)
	}
}

// Every command has the same answer through the agent as over a direct connection.
func TestEnginesAnswerTheSameThroughTheirAgents(t *testing.T) {
	b := start(t, kvnode.Options{})
	require.NoError(t, b.direct(t, "orders").SetVBucket(t.Context(), 1, mcbp.VBucketActive, [][]string{{"n1", ""}}))
	manifest, err := kv.ParseManifest(
		[]byte(`{"uid":"5","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"}]}]}`))
	require.NoError(t, err)
	directly := enginecmd.NewEngines(func(_, bucket string) (engineconn.KV, error) { return engineconn.New(b.endpoint, bucket, nil), nil },
		func(string) string { return "" })
	defer directly.Close()
	asked := map[string]bool{}
	for _, c := range []func(ctx context.Context, send enginecmd.Send) (any, error){
		ask(enginecmd.ReadStats{Group: "vbucket"}), ask(enginecmd.ReadStats{Group: "no such group"}),
		ask(enginecmd.ReadCopies{}), ask(enginecmd.ReadCopies{Items: true}), ask(enginecmd.ReadCopy{VB: 1}), ask(enginecmd.ReadCopy{VB: 2}),
		ask(enginecmd.ReadPosition{VB: 1}), ask(enginecmd.ReadPosition{VB: 2}), ask(enginecmd.ReadFiles{}),
		ask(enginecmd.CountLogins{Users: []string{"shop"}}),
		ask(enginecmd.ReadFeatures{Want: []mcbp.Feature{mcbp.FeatureCollections, 0x7fff}}),
		ask(enginecmd.Publish{Bucket: "orders", Epoch: 1, Revision: 7, Config: []byte(`{"rev":7,"revEpoch":1}`)}), ask(enginecmd.ReadMap{}),
		ask(enginecmd.ReadGuest{Bucket: "orders"}), ask(enginecmd.ReadGuest{Bucket: "none"}),
		ask(enginecmd.SetManifest{Manifest: manifest}), ask(enginecmd.ReadManifest{Active: new(uint16(1))}),
		ask(enginecmd.Create{Bucket: "orders"}), ask(enginecmd.SetQuota{Bytes: 200 << 20}),
		ask(enginecmd.Compact{VB: 1, Purge: time.Unix(1, 0)}),
		ask(enginecmd.SetParam{Key: "max_ttl", Value: "60"}), ask(enginecmd.SetParam{Key: "max_ttl", Value: "x"}),
		ask(enginecmd.ReadStats{Group: "config", Only: []string{"ep_max_ttl"}}),
		ask(enginecmd.Admit{}), ask(enginecmd.Admit{Own: []uint16{2}}), ask(enginecmd.ReadAdmission{}), ask(enginecmd.Reach{}),
		ask(enginecmd.Demote{VBuckets: []uint16{3}}), ask(enginecmd.Survey{}), ask(enginecmd.MeasureDisk{Directory: "data"}),
		ask(enginecmd.ReadFileSupport{Bucket: true}), ask(enginecmd.CountDownloads{}), ask(enginecmd.ReleaseSnapshots{}),
		ask(enginecmd.Unload{Bucket: "orders", Load: "an earlier load"}),
		ask(enginecmd.Drain{Actives: []vbstream.Active{{VB: 2}}}), ask(enginecmd.Revive{Load: "an earlier load"}),
		func(ctx context.Context, send enginecmd.Send) (any, error) {
			if err := enginecmd.Exec(ctx, send, 0, "n1", "orders", enginecmd.Admit{}); err != nil {
				return nil, err
			}
			return ask(enginecmd.Shut{})(ctx, send)
		},
		ask(enginecmd.Shut{}), ask(enginecmd.ReadAdmission{}),
		ask(enginecmd.Erase{Bucket: "orders"}), ask(enginecmd.DeleteEmpty{Bucket: "orders"}),
	} {
		name := ""
		got, err := c(t.Context(), func(ctx context.Context, node, bucket string, o enginecmd.Order) error {
			name, asked[o.Name] = o.Name, true
			return Send(b.call)(ctx, node, bucket, o)
		})
		want, wantErr := c(t.Context(), directly.Send)
		assert.Equal(t, want, got, name)
		assert.Equal(t, fmt.Sprint(wantErr), fmt.Sprint(err), name)
		assert.Equal(t, errors.As(wantErr, new(*kv.StatusError)), errors.As(err, new(*kv.StatusError)), name)
	}
	for _, kind := range enginecmd.Kinds {
		assert.True(t, asked[kind.Name], kind.Name)
	}
}

func TestClientsAreNotAdmittedToACopyWithAnotherUUID(t *testing.T) {
	b := start(t, kvnode.Options{})
	ctx, send := t.Context(), Send(b.call)
	require.NoError(t, b.direct(t, "orders").SetVBucket(ctx, 1, mcbp.VBucketActive, [][]string{{"n1"}}))
	admit := func(uuid uint64) error {
		return enginecmd.Exec(ctx, send, 0, "n1", "orders", enginecmd.Admit{Own: []uint16{1}, UUIDs: map[uint16]uint64{1: uuid}})
	}
	require.NoError(t, enginecmd.Exec(ctx, send, 0, "n1", "orders", enginecmd.Admit{}))
	shut, err := enginecmd.Ask(ctx, send, 0, "n1", "orders", enginecmd.Shut{})
	require.NoError(t, err)
	require.ErrorContains(t, admit(shut.Copies[1].UUID+1), "the engine may have restarted")
	assert.NoError(t, admit(shut.Copies[1].UUID))
}

func TestAnOlderMapDoesNotReplaceANewerOne(t *testing.T) {
	b := start(t, kvnode.Options{})
	ctx, send := t.Context(), Send(b.call)
	publish := func(epoch, revision int64) error {
		text := fmt.Appendf(nil, `{"rev":%d,"nodes":[{"rev":90}],"revEpoch":%d}`, revision, epoch)
		return enginecmd.Exec(ctx, send, 0, "n1", "orders", enginecmd.Publish{
			Bucket: "orders", Epoch: epoch, Revision: revision, Config: text,
		})
	}
	require.NoError(t, publish(2, 7))
	require.NoError(t, publish(2, 7), "the same again")
	var old *enginecmd.OldMapError
	require.ErrorAs(t, publish(2, 6), &old)
	assert.Equal(t, &enginecmd.OldMapError{Bucket: "orders", Epoch: 2, Revision: 6, HasEpoch: 2, HasRevision: 7}, old)
	require.ErrorAs(t, publish(1, 90), &old)
	config, err := enginecmd.Ask(ctx, send, 0, "n1", "orders", enginecmd.ReadMap{})
	require.NoError(t, err)
	assert.JSONEq(t, `{"rev":7,"nodes":[{"rev":90}],"revEpoch":2}`, string(config))
	require.NoError(t, publish(3, 1))

	list := enginecmd.Publish{Epoch: 1, Revision: 1, Config: []byte(`{"rev":1,"revEpoch":1}`)}
	require.NoError(t, enginecmd.Exec(ctx, send, 0, "n1", "", list), "the list of nodes has a revision of its own")
}

func (b *agent) dialLiveness(t *testing.T) *LivenessConn {
	t.Helper()
	conn := NewLivenessConn(b.call, "n1", "orders")
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	return conn
}

func TestAManagerNoticesWhenTheEngineIsLost(t *testing.T) {
	b := start(t, kvnode.Options{})
	conn := b.dialLiveness(t)
	lost, err := conn.Connected(t.Context())
	require.NoError(t, err)
	again, err := conn.Connected(t.Context())
	require.NoError(t, err)
	assert.Equal(t, lost, again)
	other, err := b.dialLiveness(t).Connected(t.Context())
	require.NoError(t, err)
	select {
	case <-lost:
		require.Fail(t, "it lives")
	default:
	}
	b.node.Kill()
	<-lost
	<-other
	_, err = conn.Connected(t.Context())
	var failed *kv.ConnectError
	require.ErrorAs(t, err, &failed)
}

func TestDisablingTrafficInvalidatesTheCacheOfOtherConnections(t *testing.T) {
	b := start(t, kvnode.Options{})
	ctx, send := t.Context(), Send(b.call)
	admits := func() bool {
		admission, err := enginecmd.Ask(ctx, send, 0, "n1", "orders", enginecmd.ReadAdmission{})
		require.NoError(t, err)
		return admission.Admits
	}
	require.NoError(t, enginecmd.Exec(ctx, send, 0, "n1", "orders", enginecmd.Admit{}))
	assert.True(t, admits())
	// occupies the connection with the cached answer
	_, err := b.engine.Do(ctx, "orders", false, func(ctx context.Context, _ enginecmd.Engine) (any, error) {
		return enginecmd.Ask(ctx, send, 0, "n1", "orders", enginecmd.Shut{})
	})
	require.NoError(t, err)
	assert.False(t, admits())
}

// refusingConn is a connection to an engine that refuses the login.
type refusingConn struct{ engineconn.KV }

func (refusingConn) Connected(context.Context) (<-chan struct{}, error) {
	return nil, &kv.ConnectError{Step: kv.StepSASL, Err: mcbp.StatusAuthError}
}

func (refusingConn) VBucketStates(context.Context) (map[uint16]kv.VBucketInfo, error) {
	return nil, &kv.ConnectError{Step: kv.StepSASL, Err: mcbp.StatusAuthError}
}
func (refusingConn) Close() error { return nil }

// A connection that could not be made waits before it tries again. A new connection would not, so
// the pool must keep the old one.
func TestARefusedConnectionKeepsItsBackoff(t *testing.T) {
	dialled := 0
	b := &agent{engine: New(Options{Frozen: time.Minute, Dial: func(string, string) (engineconn.KV, error) {
		dialled++
		return refusingConn{}, nil
	}})}
	defer func() { require.NoError(t, b.engine.Close()) }()
	conn := b.dialLiveness(t)
	for range 5 {
		_, err := conn.Connected(t.Context())
		require.ErrorIs(t, err, mcbp.StatusAuthError)
		_, err = enginecmd.Ask(t.Context(), Send(b.call), 0, "n1", "orders", enginecmd.ReadCopies{})
		require.ErrorIs(t, err, mcbp.StatusAuthError)
	}
	assert.Equal(t, 1, dialled)
}

func TestClosingAConnectionCancelsItsRequests(t *testing.T) {
	b := start(t, kvnode.Options{})
	b.away.Store(true)
	conn, ended := b.dialLiveness(t), make(chan error)
	go func() {
		_, err := conn.Connected(context.Background())
		ended <- err
	}()
	<-b.waiting
	require.NoError(t, conn.Close())
	require.ErrorIs(t, <-ended, kv.ErrClosed)
	_, err := conn.Connected(t.Context())
	require.ErrorIs(t, err, kv.ErrClosed)
}

func TestTheAgentTimesOutBeforeTheManager(t *testing.T) {
	var asked order[any]
	send := Send(func(_ context.Context, _, _, _ string, args, _ any) error {
		asked = args.(order[any])
		return nil
	})
	require.NoError(t, enginecmd.Exec(t.Context(), send, time.Minute, "n1", "orders", enginecmd.SetQuota{Bytes: 1}))
	assert.Positive(t, asked.Limit())
	assert.Less(t, asked.Limit(), time.Minute-answerMargin+time.Second)
	require.NoError(t, enginecmd.Exec(t.Context(), send, 0, "n1", "orders", enginecmd.SetQuota{Bytes: 1}))
	assert.Zero(t, asked.Limit())
}

func TestAClosedEngineRefusesRequests(t *testing.T) {
	b := start(t, kvnode.Options{})
	require.NoError(t, b.engine.Close())
	require.ErrorIs(t, enginecmd.Exec(t.Context(), Send(b.call), 0, "n1", "orders", enginecmd.Reach{}), kv.ErrClosed)
}

func TestMalformedRequestsAreRefused(t *testing.T) {
	b := start(t, kvnode.Options{})
	for name, handler := range b.engine.Handlers() {
		_, err := handler.Do(t.Context(), "orders", json.RawMessage(`{"vb":"seven","user":7}`))
		require.ErrorContains(t, err, "malformed request", name)
	}
}

func TestLoginsAreNotPrinted(t *testing.T) {
	for _, format := range []string{"%v", "%+v", "%#v", "%s"} {
		text := fmt.Sprintf(format, login{"ann", "secret"}) +
			fmt.Sprintf(format, Direct(kv.Endpoint{Credentials: kv.Credentials{User: "ann", Password: "secret"}}, false))
		assert.NotContains(t, text, "secret")
	}
}
