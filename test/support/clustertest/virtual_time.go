package clustertest

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/seeds"
)

// networks has the in-memory network of each test that runs in virtual time.
var networks sync.Map

// InVirtualTime runs a test whose [World] is on an in-memory network, so that waiting for a timeout takes no time. The test fails if it
// leaves a goroutine behind.
func InVirtualTime(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		networks.Store(t, memnet.New(seeds.First(), time.Millisecond))
		t.Cleanup(func() {
			networks.Delete(t)
			actortest.Elapse(time.Second) // a closed connection may still have data in transit
		})
		test(t)
	})
}

// Network returns the in-memory network of a test, or nil if the test is on real sockets.
func Network(t *testing.T) *memnet.Network {
	found, _ := networks.Load(t)
	network, _ := found.(*memnet.Network)
	return network
}

// Dialer returns the dial function of a named party on the in-memory network, or nil if the test is on real sockets.
func Dialer(t *testing.T, who string) func(ctx context.Context, network, addr string) (net.Conn, error) {
	if network := Network(t); network != nil {
		return network.Dialer(who)
	}
	return nil
}
