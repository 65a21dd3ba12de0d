package settings

import (
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Live are the parts of a configuration that can change while the cluster is open and are not kept elsewhere.
type Live struct {
	JanitorInterval time.Duration
	Retry           cluster.RetryConfig
	Verify          cluster.Verification
	Compaction      cluster.Compaction
	// Throttle is the configured one; a command may have set another since.
	Throttle  cluster.Throttle
	DiskSpace map[string]int64
	// AutoFailover is as configured, with defaults; a command may have set other conditions since.
	AutoFailover cluster.AutoFailoverSettings
}

// Commanded returns the throttle if a command has set it, else nil.
func (s *Live) Commanded(throttle *cluster.Throttle) *cluster.Throttle {
	if *throttle == s.Throttle {
		return nil
	}
	return throttle
}

// Of returns the settings of a configuration.
func Of(c *cluster.Config) *Live {
	return &Live{
		JanitorInterval: c.JanitorInterval, Retry: c.Retry, Verify: c.Verify, Compaction: c.Compaction, Throttle: c.Throttle,
		DiskSpace: c.DiskSpace, AutoFailover: MergeAutoFailover(c.AutoFailover, c.AutoFailover),
	}
}
