package serve

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/release"
)

// configuration is the manager's file as it was last accepted, and the outcome of later reloads.
type configuration struct {
	// reloading is held during a reload.
	reloading sync.Mutex

	mu     sync.Mutex
	file   *config.Config
	status client.Configuration // without the differences, which change all the time
}

func newConfiguration(file *config.Config) *configuration {
	return &configuration{file: file, status: client.Configuration{File: file.Path, Read: time.Now()}}
}

// current returns the file as it was last accepted.
func (c *configuration) current() *config.Config {
	file, _ := c.snapshot()
	return file
}

func (c *configuration) snapshot() (*config.Config, client.Configuration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.file, c.status
}

// recordRejection notes why the file was not accepted.
func (c *configuration) recordRejection(validationErrors []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.status.Errors = validationErrors
}

func (c *configuration) recordAcceptance(file *config.Config, restart, errs []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.file = file
	c.status.Read = time.Now()
	c.status.Restart = restart
	c.status.Errors = errs
}

// status returns the status of the cluster and of its configuration.
func (m *Manager) status(ctx context.Context, _ *http.Request) (client.Status, error) {
	status, err := m.cluster.Status(ctx)
	file, configuration := m.configuration.snapshot()
	configuration.Differences = file.Compare(status.Members, status.Buckets)
	configuration.Missing = m.missingBuckets(ctx, file, status.Buckets)
	m.addExpiring(&configuration)
	configuration.Differences = slices.DeleteFunc(configuration.Differences, func(d client.Difference) bool {
		return missingBucket(d) && slices.ContainsFunc(configuration.Missing, func(b client.MissingBucket) bool { return b.Name == d.Name })
	})
	return client.Status{Status: status, Configuration: configuration, Managers: m.managers.Load().withAge(), Release: release.Name}, err
}

// Reload reads the configuration again and applies what can change while the manager runs, as on
// SIGHUP. An invalid file changes nothing; its validation errors are returned as a
// *[client.Problem].
func (m *Manager) Reload(ctx context.Context) (client.Reloaded, error) {
	signal := caller{who: "signal", from: "SIGHUP"}
	done, err := m.reloadFile(rebalance.WithOrigin(ctx, rebalance.Origin{Who: signal.who}))
	m.audit(signal, "reload", "", err)
	return done, err
}

func (m *Manager) reload(ctx context.Context, _ *http.Request) (client.Reloaded, error) {
	return m.reloadFile(ctx)
}

func (m *Manager) reloadFile(ctx context.Context) (client.Reloaded, error) {
	if !m.enter(&m.starts) {
		return client.Reloaded{}, errClosing
	}
	defer m.starts.Done()
	m.configuration.reloading.Lock()
	defer m.configuration.reloading.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), long) // the reload completes even if the caller has gone
	defer cancel()
	defer context.AfterFunc(m.life, cancel)() //nolint:contextcheck // only closing the manager cancels the reload
	file, _, err := config.Check(m.config.Path)
	if err != nil {
		validationErrors := strings.Split(err.Error(), "\n")
		m.configuration.recordRejection(validationErrors)
		m.log.Warn("configuration_refused", "file", m.config.Path, "errors", validationErrors)
		return client.Reloaded{}, &client.Problem{
			Code: client.CodeBadConfig, Text: "the configuration is unchanged, because the file has errors:\n" + err.Error(),
		}
	}
	before := m.configuration.current()
	changed, _ := before.Changes(file)
	_, restart := m.config.Changes(file)
	errs := m.apply(ctx, before, file)
	m.configuration.recordAcceptance(file, restart, errs)
	m.log.Info("configuration_reloaded", "file", m.config.Path, "changed", changed, "restart", restart, "errors", errs)
	if len(errs) > 0 && m.life.Err() != nil {
		return client.Reloaded{}, errClosing
	}
	m.logDifferences(ctx)
	done := client.Reloaded{Restart: restart, Errors: errs}
	if len(errs) == 0 && isClosed(m.leads) { // otherwise a value may differ because it wasn't applied
		done.Overridden = m.overridden(file) //nolint:contextcheck // it has a timeout of its own
	}
	done.Changed = lists.Keep(changed, func(key string) bool { return !slices.Contains(done.Overridden, key) })
	if managers := m.managers.Load(); managers != nil {
		done.Leader = managers.Leader.Name
	}
	return done, nil
}

// overridden lists the keys whose values in file aren't in force, because a command has set others.
func (m *Manager) overridden(file *config.Config) (keys []string) {
	configured, inForce := file.AutoFailover.Settings(), m.cluster.AutoFailover().AutoFailoverSettings
	configured = settings.MergeAutoFailover(configured, configured)
	if inForce.Mode == rebalance.AutoFailoverOff { // the cluster then reports no other setting
		configured = rebalance.AutoFailoverSettings{Mode: configured.Mode}
	}
	for _, key := range settings.DifferingKeys(configured, inForce) {
		keys = append(keys, "auto_failover."+key)
	}
	for _, key := range settings.DifferingKeys(file.Throttle.Settings(), m.cluster.Throttle()) {
		keys = append(keys, "throttle."+key)
	}
	return keys
}

// errNotReloaded is reported for changes that a reload ignores.
var errNotReloaded = errors.New("a reload does not change nodes or buckets when the store is in etcd; use the commands nodes and buckets")

// apply applies as much of the configuration in file as possible, and returns a message for each
// change that was refused.
func (m *Manager) apply(ctx context.Context, before, file *config.Config) (errs []string) {
	note := func(err error) {
		if err != nil {
			errs = append(errs, strings.Split(err.Error(), "\n")...)
		}
	}
	if m.level != nil {
		m.level.Set(file.Log.Level.Slog())
	}
	if m.access.Load() != nil && file.Control.Listen != "" {
		callers := *file
		if (file.Control.TLS == nil) != (m.config.Control.TLS == nil) {
			// Turning TLS on or off needs a restart, so keep the current setting.
			callers.Control.TLS = m.config.Control.TLS
		}
		note(m.loadAccess(&callers))
	}
	if !isClosed(m.leads) {
		return errs // the rest is applied when this manager becomes the leader
	}
	options, err := file.Cluster(m.log)
	if m.config.Etcd != nil {
		options.Nodes = nil
		if changed, _ := before.Changes(file); (slices.Contains(changed, "nodes") && !m.hasNodesOf(ctx, file)) ||
			slices.Contains(changed, "buckets") {
			note(errNotReloaded)
		}
	}
	if err == nil {
		_, err = m.cluster.Reconfigure(ctx, options)
	}
	note(err)
	if m.config.Etcd == nil {
		note(m.noteRelisted(ctx, before, file))
		m.startCreating(file.BucketConfigs()) //nolint:contextcheck // the work outlasts this call
	}
	return errs
}

// hasNodesOf reports whether a configuration lists exactly the cluster's nodes, as it does after
// init's scripts have updated it.
func (m *Manager) hasNodesOf(ctx context.Context, file *config.Config) bool {
	status, err := m.cluster.Status(ctx)
	return err == nil && slices.EqualFunc(
		slices.SortedFunc(slices.Values(file.Nodes), func(a, b config.Node) int { return strings.Compare(a.Name, b.Name) }),
		slices.SortedFunc(slices.Values(status.Members), func(a, b rebalance.Member) int { return strings.Compare(a.Name, b.Name) }),
		func(n config.Node, member rebalance.Member) bool {
			return n.Name == member.Name && n.Addr == member.Addr
		})
}

// noteRelisted lets the manager create the buckets that a reload has found newly listed, even if
// earlier buckets with their names have been deleted.
func (m *Manager) noteRelisted(ctx context.Context, before, file *config.Config) error {
	for _, b := range file.Buckets {
		if slices.ContainsFunc(before.Buckets, func(had config.Bucket) bool { return had.Name == b.Name }) {
			continue
		}
		deleted, err := deletedUUID(ctx, m.store, b.Name)
		if err != nil {
			return err
		}
		if deleted != "" {
			m.relisted.Store(b.Name, deleted)
		}
	}
	return nil
}

// missingBucket reports whether a difference is a bucket that does not exist.
func missingBucket(d client.Difference) bool {
	return d.Cluster == "" && strings.HasPrefix(d.Field, "buckets[") && strings.HasSuffix(d.Field, "]")
}

// logDifferences logs how the cluster differs from the configuration. It skips missing buckets,
// because those are being created, or have been deleted on purpose.
func (m *Manager) logDifferences(ctx context.Context) {
	if m.config.Etcd != nil {
		return // with etcd, no differences are reported
	}
	status, err := m.cluster.Status(ctx)
	if err != nil {
		return // the cluster has logged the error
	}
	file := m.configuration.current()
	for _, d := range file.Compare(status.Members, status.Buckets) {
		if !missingBucket(d) {
			m.log.Warn("configuration_differs", "file", file.Path, "line", d.Line, "field", d.Field, "text", d.Text)
		}
	}
}
