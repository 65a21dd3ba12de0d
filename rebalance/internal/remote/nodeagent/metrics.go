package nodeagent

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

var (
	silenceDesc = prometheus.NewDesc("shearpin_agent_manager_silence_seconds",
		"How long the agent has been without a manager; 0 while it has one.", nil, nil)
	orphanedDesc = prometheus.NewDesc("shearpin_agent_orphaned_vbuckets",
		"VBuckets that were being moved when the manager was lost. The next manager restores their replication.", []string{"bucket"}, nil)
)

// collector reads the agent's state for each scrape.
type collector struct{ status func() Status }

func (c *collector) Describe(out chan<- *prometheus.Desc) {
	out <- silenceDesc
	out <- orphanedDesc
}

func (c *collector) Collect(out chan<- prometheus.Metric) {
	status := c.status()
	out <- prometheus.MustNewConstMetric(silenceDesc, prometheus.GaugeValue, status.Silence.Seconds())
	orphaned := map[string]int{}
	for bucket, vbs := range status.Orphaned {
		orphaned[strings.ToValidUTF8(bucket, "�")] += len(vbs) // two names may become the same label
	}
	for bucket, vbs := range orphaned {
		out <- prometheus.MustNewConstMetric(orphanedDesc, prometheus.GaugeValue, float64(vbs), bucket)
	}
}
