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

// site is a name server and a network. An address says what happens to connections to it.
type site struct {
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
	site *site
	addr string
}

func (c conn) Close() error { c.site.closed = append(c.site.closed, c.addr); return nil }

func onSite(t *testing.T, test func(*site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, answers: make(chan answer, 1)}
		s.Dialer = New(func(ctx context.Context, _, addr string) (net.Conn, error) {
			switch addr {
			case "refused:1":
				return nil, syscall.ECONNREFUSED
			case "silent:1":
				<-ctx.Done()
				return nil, ctx.Err()
			case "late:1":
				<-time.After(2 * headStart)
			}
			return conn{site: s, addr: addr}, nil
		}, func(ctx context.Context, _ string) ([]string, error) {
			select {
			case a := <-s.answers:
				return strings.Fields(a.ips), a.err
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		})
		test(s)
		<-time.After(2 * lookupTimeout) // the bubble requires that all lookups have ended by then
	})
}

func (s *site) answer(ips string, err error) {
	s.answers <- answer{ips, err}
	synctest.Wait()
}

// reach returns the address that was reached, or the error.
func (s *site) reach() string {
	ctx, cancel := context.WithTimeout(s.t.Context(), 3*time.Second)
	defer cancel()
	c, err := s.Dial(ctx, "tcp", "host:1")
	if err != nil {
		return err.Error()
	}
	return c.(conn).addr
}

func TestALookupOutlastsItsConnection(t *testing.T) {
	onSite(t, func(s *site) {
		assert.Equal(s.t, "dial tcp: no answer from the name server for host yet", s.reach())
		require.ErrorIs(s.t, s.Unresolved("host:2"), ErrUnresolved)
		s.answer("old", nil)
		require.NoError(s.t, s.Unresolved("host:2"))
		assert.Equal(s.t, "take 3s: a name server is slow or dead", s.Check(s.t.Context(), "host:2"))
		assert.Equal(s.t, "old:1", s.reach())

		s.answer("", io.EOF)
		assert.Equal(s.t, "fail, so the last known address is used: EOF", s.Check(s.t.Context(), "host:2"))
		s.answer("", io.EOF)
		assert.Equal(s.t, "old:1", s.reach())

		s.answer("new", nil)
		assert.Equal(s.t, "new:1", s.reach())
		assert.Empty(s.t, s.Check(s.t.Context(), "host:2"))
	})
}

func TestAnUnknownNameIsNotTheNameServersFault(t *testing.T) {
	onSite(t, func(s *site) {
		s.answer("", &net.DNSError{Name: "host", Err: "no such host", IsNotFound: true})
		assert.Equal(s.t, "dial tcp: lookup host: no such host", s.reach())
		assert.NoError(s.t, s.Unresolved("host:1"))
	})
}

func TestAwaitWaitsForTheFirstLookup(t *testing.T) {
	onSite(t, func(s *site) {
		time.AfterFunc(10*time.Second, func() { s.answers <- answer{ips: "a"} })
		s.Await(s.t.Context(), "https://host:2379")
		assert.Equal(s.t, "a:1", s.reach())
	})
}

func TestAllAddressesAreTried(t *testing.T) {
	for ips, want := range map[string]string{
		"a b": "a:1", "refused b": "b:1", "silent refused silent d": "d:1", "late silent": "late:1", "late b": "late:1, closed b:1",
		"refused silent": syscall.ECONNREFUSED.Error(),
	} {
		onSite(t, func(s *site) {
			s.answer(ips, nil)
			reached := s.reach()
			assert.Equal(s.t, want, strings.Join(append([]string{reached}, s.closed...), ", closed "), ips)
		})
	}
}

func TestOnlyNamesAreLookedUp(t *testing.T) {
	for addr, name := range map[string]string{
		"host:1": "host", "https://host:1": "host", "10.0.0.1:1": "", "[fe80::1%eth0]:1": "", "http://[::1]:1": "", ":1": "",
		"unix:/run/a.sock": "", "unixs://localhost:1": "", "/run/a.sock": "",
	} {
		assert.Equal(t, name, System.nameIn(addr), addr)
	}
	assert.Empty(t, New(System.dial, nil).nameIn("host:1"), "a program's own dialer may have its own names")
}
