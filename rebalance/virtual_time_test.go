package rebalance_test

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

// inVirtualTime runs a test whose [world] is on an in-memory network, so that waiting for a timeout takes no time. The test fails if it
// leaves a goroutine behind.
func inVirtualTime(t *testing.T, test func(t *testing.T)) {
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

// networkOf returns nil for a test on real sockets.
func networkOf(t *testing.T) *memnet.Network {
	found, _ := networks.Load(t)
	network, _ := found.(*memnet.Network)
	return network
}

// dialer returns the dial function of who, nil for real sockets.
func dialer(t *testing.T, who string) func(ctx context.Context, network, addr string) (net.Conn, error) {
	if network := networkOf(t); network != nil {
		return network.Dialer(who)
	}
	return nil
}
