package nodeagent

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// stopInterval is how often the agent looks for a request to stop its engine. The request is a
// file, because its sender has no access to the agent's socket.
const stopInterval = 250 * time.Millisecond

// announceStops tells the leader about each new request to stop the engine, until ctx ends. The
// leader would otherwise only see the request in the agent's next report, up to 2 s later.
func (s *server) announceStops(ctx context.Context) {
	for last := ""; timing.Sleep(ctx, time.Until(timing.NextTick(time.Now(), stopInterval, 0))); {
		if id := s.Stops.LatestID(); id != "" && id != last {
			last = id
			s.logEvent(wire.StopAsked{At: time.Now()})
		}
	}
}
