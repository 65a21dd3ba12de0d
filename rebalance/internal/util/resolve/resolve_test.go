package resolve

import (
	"context"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// fakeNetwork is a name server and a network. An address says what happens to connections to it.
type fakeNetwork struct {
	*Dialer
	t       *testing.T
	answers chan answer
	closed  []string
}

type answer struct {
	ips string
	err error
}

type conn struct {
	net.Conn
	network *fakeNetwork
	addr    string
}

func (c conn) Close() error { c.network.closed = append(c.network.closed, c.addr); return nil }

func withFakeNetwork(t *testing.T, test func(*fakeNetwork)) {
	synctest.Test(t, func(t *testing.T) {
		n := &fakeNetwork{t: t, answers: make(chan answer, 1)}
		n.Dialer = New(func(ctx context.Context, _, addr string) (net.Conn, error) {
			switch addr {
			case "refused:1":
				return nil, syscall.ECONNREFUSED
			case "silent:1":
				<-ctx.Done()
				return nil, ctx.Err()
			case "late:1":
				<-time.After(2 * headStart)
			}
			return conn{network: n, addr: addr}, nil
		}, func(ctx context.Context, _ string) ([]string, error) {
			select {
			case a := <-n.answers:
				return strings.Fields(a.ips), a.err
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		})
		test(n)
		<-time.After(2 * lookupTimeout) // the bubble requires that all lookups have ended by then
	})
}

func (n *fakeNetwork) answer(ips string, err error) {
	n.answers <- answer{ips, err}
	synctest.Wait()
}

// reach returns the address that was reached, or the error.
func (n *fakeNetwork) reach() string {
	ctx, cancel := context.WithTimeout(n.t.Context(), 3*time.Second)
	defer cancel()
	c, err := n.Dial(ctx, "tcp", "host:1")
	if err != nil {
		return err.Error()
	}
	return c.(conn).addr
}

func TestLookupContinuesAfterDialTimesOut(t *testing.T) {
	withFakeNetwork(t, func(n *fakeNetwork) {
		assert.Equal(n.t, "dial tcp: no answer from the name server for host yet", n.reach())
		require.ErrorIs(n.t, n.Unresolved("host:2"), ErrUnresolved)
		n.answer("old", nil)
		require.NoError(n.t, n.Unresolved("host:2"))
		assert.Equal(n.t, "take 3s: a name server is slow or dead", n.Check(n.t.Context(), "host:2"))
		assert.Equal(n.t, "old:1", n.reach())

		n.answer("", io.EOF)
		assert.Equal(n.t, "fail, so the last known address is used: EOF", n.Check(n.t.Context(), "host:2"))
		n.answer("", io.EOF)
		assert.Equal(n.t, "old:1", n.reach())

		n.answer("new", nil)
		assert.Equal(n.t, "new:1", n.reach())
		assert.Empty(n.t, n.Check(n.t.Context(), "host:2"))
	})
}

func TestUnknownHostIsNotReportedAsNameServerFailure(t *testing.T) {
	withFakeNetwork(t, func(n *fakeNetwork) {
		n.answer("", &net.DNSError{Name: "host", Err: "no such host", IsNotFound: true})
		assert.Equal(n.t, "dial tcp: lookup host: no such host", n.reach())
		assert.NoError(n.t, n.Unresolved("host:1"))
	})
}

func TestAwaitWaitsForTheFirstLookup(t *testing.T) {
	withFakeNetwork(t, func(n *fakeNetwork) {
		time.AfterFunc(10*time.Second, func() { n.answers <- answer{ips: "a"} })
		n.Await(n.t.Context(), "https://host:2379")
		assert.Equal(n.t, "a:1", n.reach())
	})
}

func TestAllAddressesAreTried(t *testing.T) {
	for ips, want := range map[string]string{
		"a b": "a:1", "refused b": "b:1", "silent refused silent d": "d:1", "late silent": "late:1", "late b": "late:1, closed b:1",
		"refused silent": syscall.ECONNREFUSED.Error(),
	} {
		withFakeNetwork(t, func(n *fakeNetwork) {
			n.answer(ips, nil)
			reached := n.reach()
			assert.Equal(n.t, want, strings.Join(append([]string{reached}, n.closed...), ", closed "), ips)
		})
	}
}

func TestOnlyHostNamesAreLookedUp(t *testing.T) {
	for addr, name := range map[string]string{
		"host:1": "host", "https://host:1": "host", "10.0.0.1:1": "", "[fe80::1%eth0]:1": "", "http://[::1]:1": "", ":1": "",
		"unix:/run/a.sock": "", "unixs://localhost:1": "", "/run/a.sock": "",
	} {
		assert.Equal(t, name, System.nameIn(addr), addr)
	}
	assert.Empty(t, New(System.dial, nil).nameIn("host:1"), "a program's own dialer may have its own names")
}
