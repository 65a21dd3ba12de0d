package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/daemon"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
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

// replicating is the startup line that says how to reach the agent.
type replicating struct {
	Node string `json:"node"`
	Addr string `json:"addr"`
	// Monitoring is where /healthz and /metrics are.
	Monitoring string `json:"monitoring,omitempty"`
}

// run replicates until the first signal. A second one, or a shutdown that takes too long, ends the process regardless.
func (c *agentCommand) run(_ []string, s streams) int {
	if c.Check {
		_, warnings, err := config.CheckAgent(c.Config)
		return checked(c.Config, warnings, err, s)
	}
	file, err := config.LoadAgent(c.Config)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	return work(file, file.Log, s, func(log *slog.Logger, level *slog.LevelVar) error { return c.replicate(file, log, level, s) })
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
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), config.ExpiryMetric(file.Expiries))
	options.Metrics, options.Release = registry, thisBuild().release()
	path, private := transport.Socket(file.Listen)
	if private {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		if options.Listener, err = serve.ListenOwner(ctx, path, log.With("part", "agent")); err != nil {
			return err
		}
	} else if file.Open() {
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
	up := replicating{Node: file.Node, Addr: agent.Addr()}
	if private {
		up.Addr = file.Listen
	}
	monitoring, endMonitoring, err := monitor(file, agent, registry, log)
	if err == nil {
		up.Monitoring = monitoring
		err = announce(up, c.Ready, s)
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
	endMonitoring()
	return errors.Join(err, closeWithin(overtime, "agent", agent.Close, s))
}

// reload reads the configuration again and applies what can change while the agent runs. A file with mistakes changes nothing. first is the
// configuration that the agent was started with.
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
