package main

import (
	"crypto/subtle"
	"errors"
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
func monitor(file *config.Agent, agent *rebalance.Agent, registry *prometheus.Registry, log *slog.Logger) (addr string, end func(), err error) {
	c := file.Monitoring
	if c.Listen == "" {
		return "", func() {}, nil
	}
	log = log.With("part", "monitoring")
	token, tokenErr := file.MonitoringToken()
	encrypt, tlsErr := file.MonitoringTLS(log)
	if err := errors.Join(tokenErr, tlsErr); err != nil {
		return "", func() {}, fmt.Errorf("monitoring: %w", err)
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", requireToken(token, promhttp.HandlerFor(registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4})))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		// An agent without a manager counts as healthy. Restarting it wouldn't help, and would interrupt replication into its node.
		web.Answer(w, http.StatusOK, struct {
			Status string `json:"status"`
			rebalance.AgentStatus
		}{"ok", agent.Status()}) //nolint:contextcheck // it has a limit of its own
	})
	server := web.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if status, err := web.Check(r, web.Callers{AnyHost: c.Remote()}); err != nil {
			http.Error(w, err.Error(), status)
			return
		}
		mux.ServeHTTP(w, r)
	}))
	server.TLSConfig = encrypt
	server.ErrorLog = slog.NewLogLogger(log.Handler(), slog.LevelDebug)
	addr, end, err = web.Serve(server, c.Listen, func(err error) { log.Warn("monitoring_ended", "err", err) })
	if err != nil {
		err = fmt.Errorf("monitoring: %w", err)
	}
	return addr, end, err
}

// requireToken only serves requests with this bearer token, or all requests if the token is empty.
func requireToken(token string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if token != "" && subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+token)) != 1 {
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, "Authorization: the token is missing or wrong", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}
