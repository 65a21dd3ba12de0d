package faults

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode"
)

// Slow is not dead. Unlike the links of the step "slow", which fall further and further behind,
// these disks and links keep up with the clients. So the checks make no allowance for them.

const usualLatency = time.Millisecond

// withSlowness begins a story with slow links and disks, and changes one of them before about every
// third step.
func withSlowness(rng *rand.Rand, s shape, story []string) (longer []string) {
	latency := func() string { return fmt.Sprintf("latency %dms", []int{10, 25, 50, 100}[rng.IntN(4)]) }
	disk := func(node int) string {
		return fmt.Sprintf("disk-rate %d n%d", []int{0, 10_000, 30_000, 100_000}[rng.IntN(4)], node)
	}
	longer = append(longer, latency())
	for node := range s.nodes {
		longer = append(longer, disk(node))
	}
	for _, line := range story {
		switch rng.IntN(6) {
		case 0:
			longer = append(longer, latency())
		case 1:
			longer = append(longer, disk(rng.IntN(s.nodes)))
		}
		longer = append(longer, line)
	}
	return longer
}

func (m *machine) setDiskRate(rate int64) {
	m.diskRate.Store(rate)
	m.flusherHasStopped = false
	m.followStall()
	if embedded, ok := m.engine.(*kvnode.Node); ok {
		embedded.SetDiskRate(rate)
	}
}

func (w *world) healSlowness() {
	w.net.SetLatency(usualLatency)
	for _, m := range w.machines {
		m.setDiskRate(0)
	}
}
