package config

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"path/filepath"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/schedule"
)

// Cluster converts the configuration file to a rebalance.Config, and leaves it to the caller to set
// the store. It reads the password and the certificates from their files.
//
// It logs a warning if the password is written directly in the configuration file. The logger is
// also used later, to report when changed certificates take effect.
func (c *Config) Cluster(log *slog.Logger) (rebalance.Config, error) {
	out := rebalance.Config{
		Name: c.Name, Nodes: c.nodes(), KeepRemoved: true, AutoFailover: c.AutoFailover.Settings(),
		AllowPlainAuth: c.AllowPlainAuth, Connections: c.Connections, JanitorInterval: c.JanitorInterval.Of(),
		Seed: c.Seed, Verify: rebalance.Verification(c.Verify), VerifyInterval: Duration(c.VerifyInterval).Of(),
		Limits: c.limits(), Log: log,
		Compaction: rebalance.Compaction{
			Disabled: c.Compaction.Disabled, Threshold: c.Compaction.Threshold, PerNode: c.Compaction.PerNode,
		},
		Throttle: c.Throttle.Settings(),
		Retry:    rebalance.RetryConfig{Enabled: c.Retry.Enabled, After: c.Retry.After.Of(), MaxAttempts: c.Retry.MaxAttempts},
	}
	if c.Store != "" {
		out.DivergedFolder = filepath.Join(filepath.Dir(c.Resolve(c.Store)), "diverged")
	}
	for _, n := range c.Nodes {
		if n.Disk > 0 {
			if out.DiskSpace == nil {
				out.DiskSpace = map[string]int64{}
			}
			out.DiskSpace[n.Name] = int64(n.Disk)
		}
	}
	for _, m := range c.Mechanisms {
		out.Mechanisms = append(out.Mechanisms, kv.Mechanism(m))
	}
	login, err := c.login()
	if err != nil {
		return out, fmt.Errorf("%s: credentials: %w", c.Path, err)
	}
	out.Credentials = login
	if c.Credentials != nil && c.Credentials.Password != "" {
		log.Warn("password_in_file", "file", c.Path, "instead", "credentials.password_file or credentials.password_env")
	}
	if c.TLS != nil {
		files, err := kv.NewTLSFiles(kv.TLSPaths{
			CA: c.Resolve(c.TLS.CA), Certificate: c.Resolve(c.TLS.Certificate), Key: c.Resolve(c.TLS.Key), ServerName: c.TLS.ServerName,
		}, log)
		if err != nil {
			return out, fmt.Errorf("%s: tls: %w", c.Path, err)
		}
		out.TLSSource = files.Config
	}
	if out.Peers, err = c.peerTLS(log); err != nil {
		return out, fmt.Errorf("%s: peer_tls: %w", c.Path, err)
	}
	out.Management, err = c.management(log)
	return out, err
}

func (c *Config) nodes() (all []rebalance.Node) {
	for _, n := range c.Nodes {
		all = append(all, rebalance.Node{
			Name: n.Name, Addr: n.Addr, Group: normaliseValue(n.Group), Weight: n.Weight,
			Agent: n.Agent, External: n.External, SystemPort: n.SystemPort,
		})
	}
	return all
}

// peerTLS returns the TLS configuration between managers and agents, or nil without TLS.
func (c *Config) peerTLS(log *slog.Logger) (func() (*tls.Config, error), error) {
	if c.PeerTLS == nil {
		return nil, nil
	}
	files, err := kv.NewTLSFiles(kv.TLSPaths{
		CA: c.Resolve(c.PeerTLS.CA), Certificate: c.Resolve(c.PeerTLS.Certificate), Key: c.Resolve(c.PeerTLS.Key),
	}, log)
	if err != nil {
		return nil, err
	}
	return files.Config, nil
}

func (c *Config) management(log *slog.Logger) (rebalance.Management, error) {
	m := c.Management
	out := rebalance.Management{Disabled: m.Disabled, Listen: m.Listen, Advertise: m.Advertise, External: m.External}
	if m.Certificate == "" || m.Disabled {
		return out, nil
	}
	encrypt, err := c.serverTLS(&ControlTLS{Certificate: m.Certificate, Key: m.Key}, log)
	if err != nil {
		return out, fmt.Errorf("%s: management: %w", c.Path, err)
	}
	out.TLS = encrypt
	return out, nil
}

func (c *Config) limits() rebalance.Limits {
	l := c.Limits
	r := c.Limits.Replication
	m := c.Limits.Move
	return rebalance.Limits{
		Grace: l.Grace.Of(), Prepare: l.Prepare.Of(), Query: l.Query.Of(), Apply: l.Apply.Of(), Ready: l.Ready.Of(),
		Stop: l.Stop.Of(), Stuck: l.Stuck.Of(), Frozen: l.Frozen.Of(),
		Schedule: schedule.Limits{MovesPerNode: l.MovesPerNode, BackfillsPerNode: l.BackfillsPerNode},
		Move: rebalance.MoveLimits{
			Backfill: m.Backfill.Of(), Persistence: m.Persistence.Of(),
			Takeover: m.Takeover.Of(), State: m.State.Of(), Stream: m.Stream.Of(),
		},
		Replication: dcp.Limits{
			Add: r.Add.Of(), AddAfterRollback: r.AddAfterRollback.Of(), Close: r.Close.Of(), Takeover: r.Takeover.Of(),
			Connect: r.Connect.Of(), Join: r.Join.Of(), Stall: r.Stall.Of(), Grace: r.Grace.Of(),
		},
	}
}

// BucketConfigs returns the settings with which the configured buckets are created.
func (c *Config) BucketConfigs() []rebalance.BucketConfig {
	buckets := make([]rebalance.BucketConfig, len(c.Buckets))
	for i, b := range c.Buckets {
		buckets[i] = settings.NewBucket(b.Name, b.Replicas, b)
	}
	return buckets
}

// Settings converts the throttle section to the cluster's type.
func (t Throttle) Settings() rebalance.Throttle {
	return rebalance.Throttle{MovesPerNode: t.MovesPerNode, BytesPerSecond: int64(t.BytesPerSecond)}
}
