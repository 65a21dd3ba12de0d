package nodeagent

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

var (
	silenceDesc = prometheus.NewDesc("shearpin_agent_manager_silence_seconds",
		"For how long no manager has commanded the agent; 0 while one does.", nil, nil)
	orphanedDesc = prometheus.NewDesc("shearpin_agent_orphaned_vbuckets",
		"VBuckets that a move had when its manager went. The next manager restores their replication.", []string{"bucket"}, nil)
)

// collector reads the agent's state for each scrape.
type collector struct{ status func() Status }

func (c *collector) Describe(out chan<- *prometheus.Desc) {
	out <- silenceDesc
	out <- orphanedDesc
}

func (c *collector) Collect(out chan<- prometheus.Metric) {
	is := c.status()
	out <- prometheus.MustNewConstMetric(silenceDesc, prometheus.GaugeValue, is.Silence.Seconds())
	orphaned := map[string]int{}
	for bucket, vbs := range is.Orphaned {
		orphaned[strings.ToValidUTF8(bucket, "�")] += len(vbs) // two names may become the same label
	}
	for bucket, vbs := range orphaned {
		out <- prometheus.MustNewConstMetric(orphanedDesc, prometheus.GaugeValue, float64(vbs), bucket)
	}
}
