package clustertest

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/seeds"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// InVirtualTime runs a test whose [World] is on an in-memory network, so that waiting for a timeout
// takes no time. The test fails if it leaves a goroutine behind.
func InVirtualTime(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { actortest.Elapse(time.Second) }) // a closed connection may still have data in transit
		testbed.New(t, memnet.New(seeds.First(), time.Millisecond))
		test(t)
	})
}

// Network returns the in-memory network of a test, or nil if the test is on real sockets.
func Network(t *testing.T) *memnet.Network {
	if bed := testbed.Find(t); bed != nil {
		return bed.Net
	}
	return nil
}

// Dialer returns the dial function of a named party on the in-memory network, or nil if the test is
// on real sockets.
func Dialer(t *testing.T, who string) func(ctx context.Context, network, addr string) (net.Conn, error) {
	if bed := testbed.Find(t); bed != nil {
		return bed.Dialer(who)
	}
	return nil
}
