// Package resolve connects to hosts by name, even if the name server is slow or dead. A lookup has
// its own timeout, and keeps running after the dial that started it has timed out. Until it
// finishes, the last known addresses are used.
package resolve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
)

const (
	// lookupTimeout allows for two dead name servers, and a few search domains.
	lookupTimeout = 30 * time.Second
	// headStart is how long to wait for a lookup before using the last known addresses. It is also
	// how long to wait for a connection to one address before trying the next in parallel.
	headStart = 250 * time.Millisecond
	// slow is the threshold at which a lookup is reported as slow.
	slow = 2 * time.Second
	// [Dialer.Check] repeats a lookup after checkInterval, or after retryInterval if it was slow or
	// has failed.
	checkInterval, retryInterval = time.Minute, 5 * time.Second
	maxHosts                     = 10_000
)

// Nowhere is the suffix of names that are known not to exist, whatever a name server would say.
const Nowhere = ".nowhere.invalid"

// Dialer remembers the addresses of hosts. It is safe for concurrent use.
type Dialer struct {
	dial       func(ctx context.Context, network, addr string) (net.Conn, error)
	lookupHost func(ctx context.Context, host string) ([]string, error)

	mu    sync.Mutex
	hosts map[string]host
}

// host is the state of a name's lookups.
type host struct {
	name string
	// ips is the result of the last successful lookup. err, took and ended describe the last
	// finished lookup, successful or not.
	ips   []string
	err   error
	took  time.Duration
	ended time.Time
	// running is closed when the current lookup ends. It is nil if there is none.
	running chan struct{}
}

// System is the [Dialer] for the system's network and resolver. The whole process shares its cache
// of addresses, so a standby manager still has them when it becomes the leader.
var System = &Dialer{dial: new(net.Dialer).DialContext, lookupHost: net.DefaultResolver.LookupHost, hosts: map[string]host{}}

// New returns a dialer that uses dial and lookupHost, either of which may be nil. If only dial is
// set, it receives host names unresolved.
func New(dial func(context.Context, string, string) (net.Conn, error), lookupHost func(context.Context, string) ([]string, error)) *Dialer {
	if dial == nil && lookupHost == nil {
		return System
	} else if dial == nil {
		dial = System.dial
	}
	return &Dialer{dial: dial, lookupHost: lookupHost, hosts: map[string]host{}}
}

// ErrUnresolved means that no name server has given a definite answer about a host, so the host may
// well be up.
var ErrUnresolved = errors.New("no answer from the name server")

// nameIn returns the name to look up for host:port or a URL, or "" if there is none.
func (d *Dialer) nameIn(addr string) string {
	name, _, _ := net.SplitHostPort(addr)
	if u, err := url.Parse(addr); err == nil && u.Host != "" {
		name = u.Hostname()
	}
	if _, err := netip.ParseAddr(name); err == nil || d.lookupHost == nil || isSocket(addr) {
		return ""
	}
	return name
}

func isSocket(addr string) bool {
	return strings.HasPrefix(addr, "unix:") || strings.HasPrefix(addr, "unixs:")
}

func (d *Dialer) host(name string) host {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.hosts[name]
}

// lookUp starts a lookup, unless one is running.
func (d *Dialer) lookUp(ctx context.Context, name string) host {
	d.mu.Lock()
	defer d.mu.Unlock()
	h := d.hosts[name]
	if h.running != nil {
		return h
	} else if len(d.hosts) > maxHosts {
		clear(d.hosts)
	}
	h.name, h.running = name, make(chan struct{})
	d.hosts[name] = h
	began := time.Now()
	var ips []string
	task.Start(func() (err error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lookupTimeout)
		defer cancel()
		if !strings.HasSuffix(name, Nowhere) {
			ips, err = d.lookupHost(ctx, name)
		}
		return err
	}, func(err error) {
		defer close(h.running)
		if err != nil || len(ips) == 0 {
			ips, err = h.ips, cmp.Or[error](err, &net.DNSError{Name: name, Err: "no such host", IsNotFound: true})
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		d.hosts[name] = host{name: name, ips: ips, err: err, took: time.Since(began), ended: time.Now()}
	})
	return h
}

// Dial is like [net.Dialer.DialContext].
func (d *Dialer) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	name := d.nameIn(addr)
	_, port, err := net.SplitHostPort(addr)
	if name == "" || err != nil || network != "tcp" {
		return d.dial(ctx, network, addr)
	}
	h := d.lookUp(ctx, name)
	var impatient <-chan time.Time
	if h.ips != nil {
		impatient = time.After(headStart - h.took) // fires immediately if the last lookup was slow too
	}
	select {
	case <-h.running:
	case <-impatient:
	case <-ctx.Done():
	}
	if h = d.host(name); h.ips == nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: cmp.Or(h.lookupError(), h.err, ErrUnresolved)}
	}
	return d.dialAny(ctx, h.ips, port)
}

// dialAny returns the first connection to any of the addresses, or else the error for
// the first address.
func (d *Dialer) dialAny(ctx context.Context, ips []string, port string) (net.Conn, error) {
	if len(ips) == 1 {
		return d.dial(ctx, "tcp", net.JoinHostPort(ips[0], port))
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// The other addresses are tried once the first has failed, or has had its head start.
	others := sync.OnceValues(func() (conn net.Conn, err error) {
		err = task.Guard(nil, func() error {
			conn, err = d.dialAny(ctx, ips[1:], port)
			return err
		})
		if err == nil {
			cancel()
		}
		return conn, err
	})
	early := time.AfterFunc(headStart, func() { _, _ = others() }) // the result is collected below
	first, err := d.dialAny(ctx, ips[:1], port)
	if early.Stop() && err == nil {
		return first, nil
	} else if err == nil {
		cancel()
	}
	other, failed := others()
	switch {
	case failed != nil:
		return first, err
	case err != nil:
		return other, nil
	}
	_ = other.Close() // nothing was sent
	return first, nil
}

// Unresolved returns an [ErrUnresolved] if the name in addr is still waiting for a definite answer
// from a name server, and otherwise nil.
func (d *Dialer) Unresolved(addr string) error { return d.host(d.nameIn(addr)).lookupError() }

func (h host) lookupError() error {
	if dns, ok := errors.AsType[*net.DNSError](h.err); h.name == "" || h.ips != nil || (ok && dns.IsNotFound) {
		return nil
	} else if h.err != nil {
		return fmt.Errorf("%w: %w", ErrUnresolved, h.err)
	}
	return fmt.Errorf("%w for %s yet", ErrUnresolved, h.name)
}

// Check reports whether the DNS lookups for the given addresses are failing or slow. It returns a
// description of the first such problem, or "". It also starts new lookups in the background for
// the names that are due for one.
func (d *Dialer) Check(ctx context.Context, addrs ...string) (problem string) {
	for _, addr := range addrs {
		name := d.nameIn(addr)
		h, interval := d.host(name), retryInterval
		switch {
		case h.err != nil && h.ips != nil:
			problem = cmp.Or(problem, fmt.Sprintf("fail, so the last known address is used: %v", h.err))
		case h.err != nil:
			problem = cmp.Or(problem, fmt.Sprintf("fail: %v", h.err))
		case h.took >= slow:
			problem = cmp.Or(problem, fmt.Sprintf("take %v: a name server is slow or dead", h.took.Round(time.Second)))
		default:
			interval = checkInterval
		}
		if name != "" && time.Since(h.ended) >= interval {
			d.lookUp(ctx, name)
		}
	}
	return problem
}

// Await waits until the host name in each address has been looked up at least once, or until ctx
// ends. Call it before a connection attempt that has a short timeout and won't be retried, so that
// a slow name server doesn't use up that timeout.
func (d *Dialer) Await(ctx context.Context, addrs ...string) {
	d.Check(ctx, addrs...)
	for _, addr := range addrs {
		if h := d.host(d.nameIn(addr)); h.running != nil && h.ended.IsZero() {
			select {
			case <-h.running:
			case <-ctx.Done():
			}
		}
	}
}
