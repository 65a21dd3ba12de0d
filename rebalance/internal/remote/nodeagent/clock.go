package nodeagent

import (
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// wakefulClock keeps running while the machine is suspended. Otherwise a session would outlive its manager's lease.
type wakefulClock struct{ actors.RealClock }

func (wakefulClock) Now() time.Time { return timing.BootTime() }
