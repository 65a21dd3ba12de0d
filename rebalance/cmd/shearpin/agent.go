package main

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/daemon"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// agentCommand runs the agent of a KV node.
type agentCommand struct {
	Config string `default:"agent.yaml" placeholder:"FILE" help:"The configuration file (${default}), described in docs/reference.md."`
	Ready  string `placeholder:"FILE" help:"Also write the agent's addresses to FILE, as one line of JSON."`
	Check  bool   `help:"Only check the configuration and the files that it names, and report all mistakes. Starts nothing."`
}

func (c *agentCommand) validate() error {
	return cmp.Or(checkPath("--config", c.Config), checkPath("--ready", c.Ready))
}

// agentStartup holds the agent's addresses, which it reports as one line of JSON when it starts.
type agentStartup struct {
	Node string `json:"node"`
	Addr string `json:"addr"`
	// Monitoring is where /healthz and /metrics are.
	Monitoring string `json:"monitoring,omitempty"`
}

// run runs the agent until the first signal. A second signal, or a shutdown that takes too long,
// makes the process exit at once.
func (c *agentCommand) run(s streams) int {
	if c.Check {
		_, warnings, err := config.CheckAgent(c.Config)
		return reportCheck(c.Config, warnings, err, s)
	}
	file, err := config.LoadAgent(c.Config)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	file.AllowEngineProblems()
	return runService(file, file.Log, s, c.replicate)
}

func (c *agentCommand) replicate(file *config.Agent, log *slog.Logger, level *slog.LevelVar, s streams) error {
	hangups := make(chan os.Signal, 1) // signals that arrive during a reload are merged into one
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)

	options, err := file.Config(log)
	if err != nil {
		return err
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), config.ExpiryMetric(file.Expiries))
	options.Metrics = registry
	var stopWatching func()
	options.Expiries, stopWatching = watchExpiries(file)
	defer stopWatching()
	path, private := transport.Socket(file.Listen)
	if private {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		if options.Listener, err = serve.ListenOwner(ctx, path, log.With("part", "agent")); err != nil {
			return err
		}
	} else if file.Unprotected() {
		log.Warn("agent_open_to_all_users", "part", "agent", "listen", file.Listen, "instead", "listen: unix:/PATH, or peer_tls")
	}
	keeper, stopKeeping, err := keepDaemon(file, &options)
	if err != nil {
		return err
	}
	defer stopKeeping()
	agent, err := rebalance.OpenAgent(context.Background(), options)
	if err != nil {
		return err
	}
	up := agentStartup{Node: file.Node, Addr: agent.Addr()}
	if private {
		up.Addr = file.Listen
	}
	monitoring, endMonitoring, err := monitor(file, agent, registry, log)
	if err == nil {
		up.Monitoring = monitoring
		err = announce(up, c.Ready, s)
	}
	stopWatchdog := func() {}
	if err == nil {
		stopWatchdog, err = startWatchdog(func(ctx context.Context) { probeAgent(ctx, agent) }, log)
	}
	for waiting := err == nil; waiting; {
		select {
		case <-hangups:
			c.reload(file, agent, keeper, log, level)
		case <-s.signals:
			log.Info("interrupted", "part", "agent")
			waiting = false
		case <-agent.Done():
			err, waiting = fmt.Errorf("the agent stopped because its top-level supervisor exited: %w", agent.Err()), false
		}
	}
	stopWatchdog()
	endMonitoring()
	return errors.Join(err, closeWithin(shutdownTimeout, "agent", agent.Close, s))
}

// probeAgent returns once the agent's server and all its supervisors have answered. It waits for
// neither the engine nor a manager, because a restart of the agent wouldn't bring those back.
func probeAgent(ctx context.Context, agent *rebalance.Agent) {
	agent.Status()         //nolint:contextcheck // it has its own timeout
	_, _ = agent.Tree(ctx) // an agent that has stopped exits by itself
}

// reload rereads the agent's configuration file, and applies the settings that can be changed
// without a restart. If the file is invalid, nothing changes. reload also logs which changes need a
// restart, by comparing the file with the configuration that the agent was started with.
func (c *agentCommand) reload(first *config.Agent, agent *rebalance.Agent, keeper *daemon.Keeper, log *slog.Logger, level *slog.LevelVar) {
	log = log.With("part", "agent", "file", c.Config)
	refuse := func(err error) {
		log.Warn("configuration_refused", "errors", strings.Split(err.Error(), "\n"))
		if keeper != nil {
			keeper.Refuse(err)
		}
	}
	file, _, err := config.CheckAgent(c.Config)
	if err != nil {
		refuse(err)
		return
	}
	options, err := file.Config(log)
	var engine *daemon.Config
	if err == nil && keeper != nil && file.Daemon != nil {
		engine, err = file.DaemonConfig()
	}
	if err == nil {
		_, err = agent.Reconfigure(options)
	}
	if err != nil {
		refuse(err)
		return
	}
	if engine != nil {
		keeper.Reconfigure(engine)
	}
	level.Set(file.Log.Level.Slog())
	_, restart := first.Changes(file)
	log.Info("configuration_reloaded", "restart", restart)
}

// expiryInterval is the time between two readings of the agent's certificates.
const expiryInterval = 5 * time.Second

// watchExpiries periodically reads the expiry times of the certificates in the agent's
// configuration. It returns two functions. The first returns the most recent result without waiting
// for the disk, and the second stops the polling.
func watchExpiries(file *config.Agent) (latest func() []cluster.CertificateExpiry, stop func()) {
	var known atomic.Pointer[[]cluster.CertificateExpiry]
	known.Store(new(file.Expiries()))
	ctx, stop := context.WithCancel(context.Background())
	go func() { // nobody waits for it, because the disk may hang
		for timing.Sleep(ctx, expiryInterval) {
			known.Store(new(file.Expiries()))
		}
	}()
	return func() []cluster.CertificateExpiry { return *known.Load() }, stop
}

// keepDaemon starts a [daemon.Keeper] for the KV engine on this machine. The keeper keeps the
// engine's configuration up to date, and the agent uses it to change the engine's users. It is nil
// if the agent's configuration has no daemon section.
func keepDaemon(file *config.Agent, agent *rebalance.AgentConfig) (keeper *daemon.Keeper, stop func(), err error) {
	if file.Daemon == nil {
		return nil, func() {}, nil
	}
	engine, err := file.DaemonConfig()
	if err != nil {
		return nil, nil, err
	}
	keeper = daemon.NewKeeper(engine)
	agent.SetUsers, agent.AfterAdmission = keeper.SetUsers, keeper.AfterAdmission
	agent.ClosesBucketsItself = true
	ctx, cancel := context.WithCancel(context.Background())
	var keeping sync.WaitGroup
	keeping.Go(func() { keeper.Run(ctx, agent.Log.With("part", "keeper")) })
	return keeper, func() {
		cancel()
		keeping.Wait()
	}, nil
}

// monitor serves /healthz and /metrics at the address for monitoring, if there is one,
// until end is called.
func monitor(
	file *config.Agent, agent *rebalance.Agent, registry *prometheus.Registry, log *slog.Logger,
) (addr string, end func(), err error) {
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
		// Report the agent as healthy even if no manager is connected to it. A failed health check
		// may get the agent restarted, which wouldn't bring the manager back, and would interrupt
		// replication into the agent's node.
		web.Answer(w, http.StatusOK, struct {
			Status string `json:"status"`
			rebalance.AgentStatus
		}{"ok", agent.Status()}) //nolint:contextcheck // it has its own timeout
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
