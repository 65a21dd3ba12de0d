package compat

import (
	"context"
	"log/slog"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
)

// metrics are those of the release, with their labels. Some have a value only after
// something went wrong.
var metrics = map[string]string{
	"shearpin_actor_give_ups_total":                 "",
	"shearpin_actor_lingering":                      "",
	"shearpin_actor_processes":                      "kind",
	"shearpin_actor_restarts_total":                 "kind",
	"shearpin_bucket_unpersisted_age_seconds":       "bucket,node",
	"shearpin_failover_total":                       "outcome",
	"shearpin_janitor_fixes_total":                  "kind",
	"shearpin_janitor_held_vbuckets":                "bucket,reason",
	"shearpin_janitor_kept_vbuckets":                "bucket",
	"shearpin_janitor_runs_total":                   "outcome",
	"shearpin_proxy_bytes_total":                    "bucket,consumer,producer,direction",
	"shearpin_proxy_frames_total":                   "bucket,consumer,producer,direction",
	"shearpin_rebalance_in_progress":                "",
	"shearpin_rebalance_items":                      "state",
	"shearpin_rebalance_move_step_duration_seconds": "step",
	"shearpin_rebalance_moves":                      "state",
	"shearpin_rebalance_moves_total":                "outcome",
	"shearpin_rebalance_progress_ratio":             "",
	"shearpin_rebalance_stuck":                      "",
	"shearpin_rebalance_total":                      "outcome",
	"shearpin_replication_connect_failures_total":   "bucket,consumer,producer,role,step",
	"shearpin_replication_connections":              "bucket,consumer,state",
	"shearpin_replication_give_ups_total":           "bucket,consumer,producer,reason",
	"shearpin_replication_link_up":                  "bucket,consumer,producer",
	"shearpin_replication_restarts_total":           "bucket,consumer,producer,reason",
	"shearpin_replication_streams":                  "bucket,consumer,producer,state",
	"shearpin_stream_ends_total":                    "bucket,consumer,producer,status,phase",
	"shearpin_stream_setup_duration_seconds":        "bucket,consumer",
}

// metricRecorder records the names and labels of registered metrics.
type metricRecorder struct {
	prometheus.Registerer
	labels map[string][]string
}

var description = regexp.MustCompile(`fqName: "([^"]*)".*variableLabels: \{([^}]*)\}`)

func (r metricRecorder) Register(c prometheus.Collector) error {
	descriptions := make(chan *prometheus.Desc)
	go func() {
		defer close(descriptions)
		c.Describe(descriptions)
	}()
	for each := range descriptions {
		words := description.FindStringSubmatch(each.String())
		r.labels[words[1]] = strings.Split(words[2], ",")
	}
	return r.Registerer.Register(c)
}

func TestMetricsKeepTheirNamesAndLabels(t *testing.T) {
	t.Parallel()
	system := actors.NewSystem(actors.Options{Logger: slog.New(slog.DiscardHandler)})
	defer func() { assert.NoError(t, system.Close(context.Background())) }()
	registered := metricRecorder{prometheus.NewRegistry(), map[string][]string{}}
	manager, err := dcp.Start(t.Context(), dcp.Options{
		System: system, Bucket: "orders", Consumer: "n1", Metrics: registered,
		Endpoints: func(string) (kv.Endpoint, bool) { return kv.Endpoint{}, false },
	})
	require.NoError(t, err)
	require.NoError(t, manager.Stop(t.Context()))
	registered.Registerer = prometheus.NewRegistry()
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{
		Nodes: []rebalance.Node{{Name: "n1", Addr: "127.0.0.1:1"}}, Metrics: registered,
	})
	require.NoError(t, err)
	require.NoError(t, cluster.Close(t.Context()))
	for name, labels := range metrics {
		if assert.Contains(t, registered.labels, name) && labels != "" {
			assert.Subset(t, registered.labels[name], strings.Split(labels, ","), name)
		}
	}
}
