package testbed

import (
	"context"
	"errors"
	"net"
	"time"
)

const (
	// In virtual time, an address is a host's name followed by one of these ports.
	EnginePort, AgentPort = ":11210", ":11299"

	// Everybody stands for all other hosts in [Bed.Cut], including future ones.
	Everybody = "*"

	// redialInterval is how often a dial tries to cross a partition, as TCP retransmits its SYN.
	redialInterval = time.Second
)

// route leads from one host to an address on another.
type route struct{ from, to, addr string }

// listen listens on a port of a host. In real time, the address is that of a loopback socket, so
// that SDKs can connect too. The socket outlives the listener, or another process might take the
// port during a restart.
func (b *Bed) listen(host, port string) net.Listener {
	b.t.Helper()
	if IsVirtualTime() {
		return b.Net.Listen(host + port)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	socket := b.sockets[host+port]
	if socket == nil {
		var err error
		if socket, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			b.t.Fatalf("opening a port for %s: %v", host, err)
		}
		b.sockets[host+port], b.hosts[socket.Addr().String()] = socket, host
		b.accepting.Go(func() {
			if err := b.Net.Forward(socket, b.closed); !errors.Is(err, net.ErrClosed) {
				b.t.Errorf("accepting connections for %s: %v", host, err)
			}
		})
	}
	return b.Net.Listen(socket.Addr().String())
}

// Dialer returns the dial function of a host. Across a partition it gets no answer, not even a
// refusal. In real time it also reaches addresses outside the bed, regardless of partitions.
func (b *Bed) Dialer(from string) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		to, found := b.hostOf(addr)
		if !found {
			return new(net.Dialer).DialContext(ctx, network, addr)
		}
		for !b.tryRoute(route{from, to, addr}) {
			select {
			case <-time.After(redialInterval):
			case <-ctx.Done():
				return nil, &net.OpError{Op: "dial", Net: network, Err: ctx.Err()}
			}
		}
		return b.Net.Dialer(from)(ctx, network, addr)
	}
}

func (b *Bed) hostOf(addr string) (host string, found bool) {
	if IsVirtualTime() {
		host, _, _ = net.SplitHostPort(addr) // the network refuses a malformed address
		return host, true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	host, found = b.hosts[addr]
	return host, found
}

// tryRoute reports whether a route is open. If so, it records the route for later partitions.
func (b *Bed) tryRoute(r route) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isCut(r) {
		return false
	}
	b.stalled[r] = false
	return true
}

// isCut reports whether a route crosses a partition. The caller holds mu.
func (b *Bed) isCut(r route) bool {
	return r.from != r.to && (b.sides[r.from] != b.sides[r.to] ||
		b.cuts[[2]string{r.from, r.to}] || b.cuts[[2]string{r.from, Everybody}] || b.cuts[[2]string{r.to, Everybody}])
}

// Cut drops all packets between two hosts, until it is called with cut set to false.
func (b *Bed) Cut(one, other string, cut bool) {
	b.rewire(func() { b.cuts[[2]string{one, other}], b.cuts[[2]string{other, one}] = cut, cut })
}

// Partition drops all packets between a group of hosts and all others, including future ones.
func (b *Bed) Partition(hosts ...string) {
	b.rewire(func() {
		b.lastSide++
		for _, host := range hosts {
			b.sides[host] = b.lastSide
		}
	})
}

// Heal ends all cuts and partitions.
func (b *Bed) Heal() {
	b.rewire(func() {
		clear(b.cuts)
		clear(b.sides)
	})
}

// rewire changes the partitions, and stalls or resumes the connections that are affected.
func (b *Bed) rewire(change func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change()
	for r, stalled := range b.stalled {
		if cut := b.isCut(r); cut != stalled {
			b.stalled[r] = cut
			b.Net.Stall(r.from, r.addr, cut)
		}
	}
}
