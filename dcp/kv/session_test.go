package kv_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestSessionSharesOneClientAndReplacesABrokenOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		session := kv.NewSession(s.endpoint(), "orders", nil)
		var calls []<-chan result[*kv.Client]
		for range 10 {
			calls = append(calls, outcome(func() (*kv.Client, error) { return session.Client(t.Context()) }))
		}
		first := <-calls[0]
		require.NoError(t, first.err)
		for _, call := range calls[1:] {
			assert.Same(t, first.value, (<-call).value)
		}
		require.Len(t, s.all(), 1)

		<-time.After(2 * time.Second)
		require.NoError(t, s.all()[0].Close())
		<-first.value.Done()
		since := time.Now()
		second, err := session.Client(t.Context())
		require.NoError(t, err)
		assert.NotSame(t, first.value, second)
		assert.Zero(t, time.Since(since), "the first attempt does not wait")
		require.NoError(t, session.Close())
		assert.ErrorIs(t, second.Err(), kv.ErrClosed)
		_, err = session.Client(t.Context())
		assert.ErrorIs(t, err, kv.ErrClosed)
	})
}

func TestSessionBacksOffWithEachFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ep := kv.Endpoint{Node: "n0", Addr: "n0.example:11210"}
		refused := errors.New("refused")
		up := false
		s := newServer(t)
		ep.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if up {
				return s.dial(ctx, network, addr)
			}
			return nil, refused
		}
		session := kv.NewSession(ep, "", nil)
		most := 100 * time.Millisecond
		for i := range 12 {
			since := time.Now()
			_, err := session.Client(t.Context())
			require.ErrorIs(t, err, refused)
			if i == 0 {
				assert.Zero(t, time.Since(since))
				continue
			}
			assert.LessOrEqual(t, time.Since(since), most)
			assert.GreaterOrEqual(t, time.Since(since), most/2)
			most = min(2*most, time.Second)
		}
		up = true
		c, err := session.Client(t.Context())
		require.NoError(t, err)

		// A connection that is lost at once counts as a failure; one that has lived for a while
		// does not.
		require.NoError(t, s.all()[0].Close())
		<-c.Done()
		since := time.Now()
		c, err = session.Client(t.Context())
		require.NoError(t, err)
		assert.GreaterOrEqual(t, time.Since(since), 500*time.Millisecond)
		<-time.After(time.Second)
		require.NoError(t, s.all()[1].Close())
		<-c.Done()
		up = false
		since = time.Now()
		_, err = session.Client(t.Context())
		require.ErrorIs(t, err, refused)
		assert.Zero(t, time.Since(since))
		_, err = session.Client(t.Context())
		require.ErrorIs(t, err, refused)
		assert.LessOrEqual(t, time.Since(since), 100*time.Millisecond)
		require.NoError(t, session.Close())
	})
}

func TestSessionLogsARepeatedFailureOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		var failure error
		ep := s.endpoint()
		ep.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if failure != nil {
				return nil, failure
			}
			return s.dial(ctx, network, addr)
		}
		var log bytes.Buffer
		session := kv.NewSession(ep, "", slog.New(slog.NewTextHandler(&log, nil)))
		logged := func(cause error) int {
			failure = cause
			log.Reset()
			session.Reset()
			for range 5 {
				_, err := session.Client(t.Context())
				require.ErrorIs(t, err, cause)
			}
			return bytes.Count(log.Bytes(), []byte("kv_connect_failed"))
		}
		assert.Equal(t, 1, logged(errors.New("refused")))
		assert.Equal(t, 1, logged(errors.New("no route")), "another cause")
		assert.Zero(t, logged(nil))
		assert.Equal(t, 1, logged(errors.New("no route")), "another outage")
		require.NoError(t, session.Close())
	})
}

func TestSessionRetrySkipsBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		s.on(mcbp.OpSelectBucket, status(mcbp.StatusNoAccess))
		session := kv.NewSession(s.endpoint(), "orders", nil)
		session.Retry() // nothing to do
		for range 12 {
			_, err := session.Client(t.Context())
			require.ErrorIs(t, err, mcbp.StatusNoAccess)
		}
		since := time.Now()
		waiting := outcome(func() (*kv.Client, error) { return session.Client(t.Context()) })
		synctest.Wait()
		s.on(mcbp.OpSelectBucket, status(mcbp.StatusSuccess))
		session.Retry()
		session.Retry()
		require.NoError(t, (<-waiting).err)
		assert.Zero(t, time.Since(since))
		require.NoError(t, session.Close())
	})
}

// This simulates a change of the manager's configuration.
func TestSessionConnectsToUpdatedEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		before, after := newServer(t), newServer(t)
		endpoint := before.endpoint()
		session := kv.NewSessionFrom(func() kv.Endpoint { return endpoint }, "orders", nil)
		first, err := session.Client(t.Context())
		require.NoError(t, err)
		endpoint = after.endpoint()
		same, err := session.Client(t.Context())
		require.NoError(t, err)
		assert.Same(t, first, same, "the live one goes on")
		require.Empty(t, after.all())

		session.Reset()
		_, err = session.Client(t.Context())
		require.NoError(t, err)
		assert.Len(t, before.all(), 1)
		assert.Len(t, after.all(), 1)
		require.NoError(t, session.Close())
	})
}

// A node that is down may be back at any moment; a wrong password stays wrong.
func TestASessionBacksOffLongerOnlyForErrorsThatNeedAnOperator(t *testing.T) {
	for name, c := range map[string]struct {
		op     mcbp.Opcode
		status mcbp.Status
		most   time.Duration
	}{
		"wrong password":      {mcbp.OpSASLAuth, mcbp.StatusAuthError, 10 * time.Second},
		"no access":           {mcbp.OpSelectBucket, mcbp.StatusNoAccess, 10 * time.Second},
		"no bucket yet":       {mcbp.OpSelectBucket, mcbp.StatusKeyNotFound, time.Second},
		"warming up":          {mcbp.OpSelectBucket, mcbp.StatusTemporaryFailure, time.Second},
		"too many commands":   {mcbp.OpHello, mcbp.StatusRateLimitedCommands, time.Second},
		"only the map's node": {mcbp.OpHello, mcbp.StatusConfigOnly, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServer(t)
				s.on(c.op, status(c.status))
				session := kv.NewSession(s.endpoint(), "orders", nil)
				var waited time.Duration
				for range 12 {
					since := time.Now()
					_, err := session.Client(t.Context())
					require.ErrorIs(t, err, c.status)
					waited = time.Since(since)
				}
				assert.LessOrEqual(t, waited, c.most)
				assert.GreaterOrEqual(t, waited, c.most/2)
				require.NoError(t, session.Close())
			})
		})
	}
}

// Frozen, dying and starting nodes can end an attempt at any step.
func TestMayReturnIsTrueForTimeoutsAndResets(t *testing.T) {
	for _, step := range []string{kv.StepDial, kv.StepTLS, kv.StepSASL, kv.StepHello, kv.StepSelectBucket, kv.StepDCPOpen} {
		assert.True(t, kv.MayReturn(&kv.ConnectError{Step: step, Err: context.DeadlineExceeded}), step)
	}
	for _, err := range []error{io.EOF, &net.OpError{Op: "read", Err: errors.New("connection reset by peer")}} {
		assert.True(t, kv.MayReturn(&kv.ConnectError{Step: kv.StepSASL, Err: err}), "%v", err)
	}
	assert.False(t, kv.MayReturn(&kv.ConnectError{Step: kv.StepTLS, Err: io.EOF}), "its port may be without TLS")
}

func TestSessionConnectAttemptOutlivesItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		release := make(chan struct{})
		s.on(mcbp.OpHello, func(_ net.Conn, request mcbp.Frame) [][]byte {
			<-release
			return answer(request, mcbp.Packet{Value: request.Value()})
		})
		session := kv.NewSession(s.endpoint(), "orders", nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := session.Client(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		waiting := outcome(func() (*kv.Client, error) { return session.Client(t.Context()) })
		close(release)
		require.NoError(t, (<-waiting).err)
		assert.Len(t, s.all(), 1)
		require.NoError(t, session.Close())
	})
}

func TestSessionClosedWhileConnecting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		s.on(mcbp.OpHello, silence)
		session := kv.NewSession(s.endpoint(), "orders", nil)
		waiting := outcome(func() (*kv.Client, error) { return session.Client(t.Context()) })
		synctest.Wait()
		since := time.Now()
		require.NoError(t, session.Close())
		assert.ErrorIs(t, (<-waiting).err, kv.ErrClosed)
		assert.Zero(t, time.Since(since))
		<-s.closed
	})
}

func TestSessionReset(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		var out bytes.Buffer
		session := kv.NewSession(s.endpoint(), "orders", slog.New(slog.NewTextHandler(&out, nil)))
		session.Reset()
		c, err := session.Client(t.Context())
		require.NoError(t, err)
		h := hold(s, mcbp.OpNoop)
		call := outcome(func() (mcbp.Frame, error) { return c.Do(t.Context(), noop()) })
		<-h.requests
		session.Reset()
		assert.ErrorIs(t, (<-call).err, kv.ErrClosed)
		since := time.Now()
		next, err := session.Client(t.Context())
		require.NoError(t, err)
		assert.NotSame(t, c, next)
		assert.Zero(t, time.Since(since), "asked for, not a failure")
		require.NoError(t, session.Close())
		assert.Empty(t, out.String(), "and nothing an operator must hear of")
	})
}
