package inspect

import (
	"cmp"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

var (
	autoFailoverDesc = prometheus.NewDesc("shearpin_auto_failover_nodes",
		"Nodes that have been down for too long, by the decision: fail_over, or the reason why not.", []string{"decision"}, nil)
	refusedDesc = prometheus.NewDesc("shearpin_auto_failover_refused",
		"1 while an automatic failover is refused; missing otherwise, and in the mode watch.", []string{"reason"}, nil)
	countDesc = prometheus.NewDesc("shearpin_auto_failover_count",
		"Nodes that were failed over automatically since the count was reset. It is missing unless the mode is on.", nil, nil)
	leftDesc = prometheus.NewDesc("shearpin_auto_failover_left",
		"Nodes that may still be failed over automatically. It is missing unless the mode is on.", nil, nil)
	rebuildDesc = prometheus.NewDesc("shearpin_rebuild_start_time_seconds",
		"The earliest time at which replicas are rebuilt after an automatic failover; missing if no rebuild is pending.", nil, nil)
)

func collectAutoFailover(out chan<- prometheus.Metric, is cluster.AutoFailover) {
	gauge := func(desc *prometheus.Desc, value int64, labels ...string) {
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(value), labels...)
	}
	if d := is.Decision; d != nil {
		gauge(autoFailoverDesc, int64(len(d.Nodes)), cmp.Or(string(d.Refused), "fail_over"))
	}
	if is.Mode != cluster.AutoFailoverOn {
		return
	}
	gauge(countDesc, int64(is.Count))
	gauge(leftDesc, int64(max(0, is.MaxNodes-is.Count)))
	if d := is.Decision; d != nil && d.Refused != "" {
		gauge(refusedDesc, 1, string(d.Refused))
	}
	if is.Rebuild != nil {
		gauge(rebuildDesc, is.Rebuild.At.Unix())
	}
}
