package arch

import (
	"context"
	"log/slog"
	"maps"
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
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/supervisor/metrics"
)

// metricRecorder records the names and labels of registered metrics.
type metricRecorder struct {
	prometheus.Registerer
	names map[string]string
}

var descWords = regexp.MustCompile(`fqName: "([^"]*)".*variableLabels: \{([^}]*)\}`)

func (r metricRecorder) Register(c prometheus.Collector) error {
	descs := make(chan *prometheus.Desc)
	go func() {
		defer close(descs)
		c.Describe(descs)
	}()
	for desc := range descs {
		words := descWords.FindStringSubmatch(desc.String())
		r.names[words[1]] = words[2]
	}
	return r.Registerer.Register(c)
}

var metricName = regexp.MustCompile("`(shearpin_[a-z_]+)(?:{([a-z_,]+)})?`")

// The table in docs/monitoring.md has exactly the registered metrics.
func TestMonitoringListsTheMetrics(t *testing.T) {
	_, table, found := strings.Cut(readDoc(t, "docs/monitoring.md"), "\n| Subject | Metrics |\n")
	require.True(t, found, "the table is missing")
	table, _, _ = strings.Cut(table, "\n\n")
	documented := map[string]string{}
	for _, metric := range metricName.FindAllStringSubmatch(table, -1) {
		documented[metric[1]] = metric[2]
	}

	registered := metricRecorder{Registerer: prometheus.NewRegistry(), names: map[string]string{}}
	sys := actors.NewSystem(actors.Options{Logger: slog.New(slog.DiscardHandler)})
	defer func() { assert.NoError(t, sys.Close(context.Background())) }()
	processes, err := metrics.New(t.Context(), sys, actors.NewBus[supervisor.Event]())
	require.NoError(t, err)
	require.NoError(t, registered.Register(processes))
	manager, err := dcp.Start(t.Context(), dcp.Options{
		System: sys, Bucket: "orders", Consumer: "n1", Metrics: registered,
		Endpoints: func(string) (kv.Endpoint, bool) { return kv.Endpoint{}, false },
	})
	require.NoError(t, err)
	require.NoError(t, manager.Stop(t.Context()))

	of := metricRecorder{Registerer: prometheus.NewRegistry(), names: registered.names}
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{
		Nodes: []rebalance.Node{{Name: "n1", Addr: "127.0.0.1:1"}}, Metrics: of,
	})
	require.NoError(t, err)
	require.NoError(t, cluster.Close(t.Context()))

	of.Registerer = prometheus.NewRegistry()
	agent, err := rebalance.OpenAgent(t.Context(), rebalance.AgentConfig{
		Node: "n1", Engine: "127.0.0.1:1", Listen: "127.0.0.1:0", Metrics: of,
	})
	require.NoError(t, err)
	require.NoError(t, agent.Close(t.Context()))
	maps.Copy(registered.names, map[string]string{ // of the command
		"shearpin_leader": "", "shearpin_standbys_lost": "", "shearpin_etcd_members_failing": "",
		"shearpin_certificate_expiry_timestamp_seconds": "key", "shearpin_certificate_warning_timestamp_seconds": "key",
		"shearpin_lost_machines_answering": "", "shearpin_stray_managers": "",
	})
	assert.Equal(t, registered.names, documented)
}
