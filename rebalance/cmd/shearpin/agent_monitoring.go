package main

import (
	"fmt"
	"log/slog"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

// monitor serves /healthz and /metrics at the address for monitoring, if there is one, until end is called.
func monitor(c config.Monitoring, agent *rebalance.Agent, registry *prometheus.Registry, log *slog.Logger) (addr string, end func(), err error) {
	if c.Listen == "" {
		return "", func() {}, nil
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		// An agent without a manager is healthy: to restart it would help nobody, and end the replications into its node.
		web.Answer(w, http.StatusOK, struct {
			Status string `json:"status"`
			rebalance.AgentStatus
		}{"ok", agent.Status()}) //nolint:contextcheck // it has a limit of its own
	})
	server := web.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if status, err := web.Check(r, web.Callers{AnyHost: c.Anywhere}); err != nil {
			http.Error(w, err.Error(), status)
			return
		}
		mux.ServeHTTP(w, r)
	}))
	log = log.With("part", "monitoring")
	server.ErrorLog = slog.NewLogLogger(log.Handler(), slog.LevelDebug)
	addr, end, err = web.Serve(server, c.Listen, func(err error) { log.Warn("monitoring_ended", "err", err) })
	if err != nil {
		err = fmt.Errorf("monitoring: %w", err)
	}
	return addr, end, err
}
