// Package settings checks configurations, fills in their defaults, and derives other
// settings from them.
package settings

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// CheckNode refuses a node with unusable settings.
func CheckNode(n cluster.Node) error {
	if n.Name == "" {
		return invalidSetting("node without a name")
	}
	if n.Weight < 0 || n.Weight > vbmap.MaxWeight {
		return InvalidNode(n.Name, fmt.Sprintf("weight %d, must be 0 to %d", n.Weight, vbmap.MaxWeight))
	}
	if _, _, err := net.SplitHostPort(n.Addr); err != nil {
		return &cluster.NodeError{Node: n.Name, Err: err}
	}
	if n.SystemPort < 0 || n.SystemPort > math.MaxUint16 {
		return InvalidNode(n.Name, fmt.Sprintf("system port %d, must be 0 to %d", n.SystemPort, math.MaxUint16))
	}
	if n.Agent != "" {
		if _, _, err := net.SplitHostPort(n.Agent); err != nil {
			return &cluster.NodeError{Node: n.Name, Err: fmt.Errorf("its agent: %w", err)}
		}
	}
	if err := checkAdvertised(n.External); err != nil {
		return &cluster.NodeError{Node: n.Name, Err: fmt.Errorf("its external address: %w", err)}
	}
	return nil
}

// InvalidNode returns an error about a node that also matches [cluster.ErrInvalidSetting].
func InvalidNode(name, why string) error {
	return &cluster.NodeError{Node: name, Err: invalidSetting(why)}
}

// Encrypted reports whether connections to nodes are encrypted.
func Encrypted(c *cluster.Config) bool { return c.TLS != nil || c.TLSSource != nil }

// MinFrozen returns the lowest allowed value of Limits.Frozen, the time for which a node may be
// silent before it counts as down. A healthy node must be able to answer in that time. The minimum
// is higher if the nodes have agents, because an agent's report on its node may be two seconds old.
func MinFrozen(agents bool) time.Duration {
	if agents {
		return 3 * time.Second
	}
	return time.Second
}

// setDefault gives an unset duration its default.
func setDefault(d *time.Duration, v time.Duration) {
	if *d <= 0 {
		*d = v
	}
}

func limitsWithDefaults(l cluster.Limits) cluster.Limits {
	setDefault(&l.Grace, 5*time.Second)
	setDefault(&l.Prepare, 30*time.Second)
	setDefault(&l.Query, 10*time.Second)
	setDefault(&l.Apply, 5*time.Minute)
	setDefault(&l.Ready, time.Minute)
	setDefault(&l.Stop, 8*time.Second)
	setDefault(&l.Frozen, 5*time.Second)
	setDefault(&l.Stuck, 30*time.Minute)

	setDefault(&l.Move.Backfill, 2*time.Minute)
	setDefault(&l.Move.Persistence, 2*time.Minute)
	setDefault(&l.Move.Takeover, 2*time.Minute)
	setDefault(&l.Move.State, 2*time.Minute)
	setDefault(&l.Move.Stream, 11*time.Minute)
	setDefault(&l.Move.Missing, 10*time.Second)
	l.Move.CaughtUp = cmp.Or(l.Move.CaughtUp, 1000)
	return l
}

// Endpoint returns the settings for connecting to node.
func Endpoint(c *cluster.Config, node cluster.Node) kv.Endpoint {
	return kv.Endpoint{
		Node: node.Name, Addr: node.SystemAddr(), TLS: c.TLS, TLSSource: c.TLSSource, Credentials: c.Credentials,
		Mechanisms: c.Mechanisms, AllowPlainAuth: c.AllowPlainAuth, Dial: c.Dial, StepTimeout: c.Limits.Replication.Connect,
	}
}

// Clone returns a configuration that shares no slices or maps with c.
func Clone(c cluster.Config) cluster.Config {
	c.Nodes = slices.Clone(c.Nodes)
	c.Mechanisms = slices.Clone(c.Mechanisms)
	c.DiskSpace = maps.Clone(c.DiskSpace)
	return c
}

// Check checks a configuration and fills in its defaults.
func Check(c cluster.Config) (cluster.Config, error) {
	c = Clone(c)
	seen := map[string]bool{}
	for _, node := range c.Nodes {
		if err := CheckNode(node); err != nil {
			return c, fmt.Errorf("rebalance: Config.Nodes: %w", err)
		}
		endpoint := Endpoint(&c, node)
		if err := endpoint.Validate(); err != nil {
			return c, fmt.Errorf("rebalance: Config: %w", &cluster.NodeError{Node: node.Name, Err: err})
		}
		if seen[node.Name] {
			return c, fmt.Errorf("rebalance: Config.Nodes: %q is there twice", node.Name)
		}
		seen[node.Name] = true
	}
	if c.Peers != nil {
		if err := transport.Manager.Check(c.Peers); err != nil {
			return c, fmt.Errorf("rebalance: Config.Peers: %w", err)
		}
	}
	if err := checkVerification(c.Verify); err != nil {
		return c, err
	}
	var err error
	if c.Compaction, err = checkCompaction(c.Compaction); err != nil {
		return c, err
	}
	if err := checkManagement(c.Management, Encrypted(&c)); err != nil {
		return c, err
	}
	if err := CheckThrottle(c.Throttle); err != nil {
		return c, fmt.Errorf("rebalance: Config.%w", err)
	}
	if err := checkAutoFailover(&c); err != nil {
		return c, fmt.Errorf("rebalance: Config.AutoFailover: %w", err)
	}
	if c.Connections < 0 || c.Connections > 64 {
		return c, fmt.Errorf("rebalance: Config.Connections is %d, must be 0 to 64", c.Connections)
	}
	c.Connections = cmp.Or(c.Connections, 1)
	c.Log = task.GuardLog(c.Log)
	c.Dial, c.LookupHost = guardDial(c.Log, c.Dial), guardLookup(c.Log, c.LookupHost)
	if c.EventLog < 0 || c.EventLog > maxEventLog {
		return c, fmt.Errorf("rebalance: Config.EventLog is %d, must be 0 to %d", c.EventLog, maxEventLog)
	}
	c.EventLog = cmp.Or(c.EventLog, defaultEventLog)
	if c.VerifyInterval < 0 {
		return c, fmt.Errorf("rebalance: Config.VerifyInterval is %v, must not be negative", c.VerifyInterval)
	}
	if c.JanitorInterval <= 0 {
		c.JanitorInterval = 5 * time.Second
	}
	c.Limits = limitsWithDefaults(c.Limits)
	if least := MinFrozen(slices.ContainsFunc(c.Nodes, func(n cluster.Node) bool { return n.Agent != "" })); c.Limits.Frozen < least {
		return c, fmt.Errorf("rebalance: Config.Limits.Frozen is %v, must be at least %v with these nodes", c.Limits.Frozen, least)
	}
	c.Retry, err = CheckRetry(c.Retry)
	return c, err
}

const (
	// MaxVBuckets is the most vbuckets that Couchbase's engine accepts. An existing bucket may have
	// one more, if it was created on nodes that are embedded in a Go program.
	MaxVBuckets      = 65535
	existingVBuckets = MaxVBuckets + 1

	// HashedVBuckets is how many vbuckets clients can tell apart: their hash of a key has 15 bits.
	HashedVBuckets = 1 << 15

	MaxReplicas = 3
)

// WrongKey describes a bucket setting with an invalid value. Key is the setting's name in a
// configuration file, and Allowed is the text that follows "must be" in the error message.
type WrongKey struct {
	Key, Value, Allowed string
	// counts is true if Value is a number of things. The error message then puts it before Key, as
	// in "4 replicas".
	counts bool
}

func (w WrongKey) in(b cluster.BucketConfig) error {
	if w.counts {
		return invalidSetting(fmt.Sprintf("bucket %q: %s %s, must be %s", b.Name, w.Value, w.Key, w.Allowed))
	}
	return invalidSetting(fmt.Sprintf("bucket %q: %s %s, must be %s", b.Name, w.Key, w.Value, w.Allowed))
}

func wrongCount(key string, n, least, most int) WrongKey {
	return WrongKey{Key: key, Value: strconv.Itoa(n), Allowed: fmt.Sprintf("%d to %d", least, most), counts: true}
}

// UsualVBuckets describes the numbers that [IsUsualVBuckets] accepts.
const UsualVBuckets = "a power of two up to 32768"

// IsUsualVBuckets reports whether all clients agree on a key's vbucket if a bucket has n vbuckets,
// and can use all of them. JVM clients mask the key's hash, while the others take its remainder.
func IsUsualVBuckets(n int) bool { return n > 0 && n <= HashedVBuckets && n&(n-1) == 0 }

// WrongBucketSize returns the error for a number of vbuckets that a new bucket can't have.
func WrongBucketSize(b cluster.BucketConfig) error {
	return WrongKey{Key: "vbuckets", Value: strconv.Itoa(b.VBuckets), Allowed: UsualVBuckets, counts: true}.in(b)
}

// CheckNewBucket rejects a name or a directory that Couchbase's engine doesn't accept. Don't apply
// it to existing buckets, which may have been created on nodes that allow more.
func CheckNewBucket(b cluster.BucketConfig) error {
	if err := kv.CheckBucketName(b.Name); err != nil {
		return invalidSetting(fmt.Sprintf("bucket %q: %v", b.Name, err))
	}
	return CheckNewDirectory(b.Directory)
}

// NoAgent returns the error for a node that needs an agent. Without one, nothing could stop a
// replaced manager from changing the node.
func NoAgent(node string) error {
	return invalidSetting(fmt.Sprintf("node %s has no agent, and needs one because there may be several managers", node))
}

type invalidSetting string

func (e invalidSetting) Error() string        { return string(e) }
func (e invalidSetting) Is(target error) bool { return target == cluster.ErrInvalidSetting }

// CheckThrottle refuses an invalid throttle.
func CheckThrottle(t cluster.Throttle) error {
	switch {
	case t.MovesPerNode < 0:
		return fmt.Errorf("Throttle.MovesPerNode is %d", t.MovesPerNode)
	case t.BytesPerSecond < 0:
		return fmt.Errorf("Throttle.BytesPerSecond is %d", t.BytesPerSecond)
	}
	return nil
}

// ThrottledLimits returns the given schedule limits, lowered to comply with t.
func ThrottledLimits(t cluster.Throttle, of schedule.Limits) schedule.Limits {
	if t.MovesPerNode == 0 {
		return of
	}
	return of.Tightened(t.MovesPerNode)
}

// CheckRetry checks the settings for retries, and fills in the defaults.
func CheckRetry(r cluster.RetryConfig) (cluster.RetryConfig, error) {
	r.After, r.MaxAttempts = cmp.Or(r.After, 5*time.Minute), cmp.Or(r.MaxAttempts, 1)
	switch {
	case r.After < 5*time.Second || r.After > time.Hour:
		return r, fmt.Errorf("rebalance: Config.Retry.After is %v, must be 5 s to 1 h", r.After)
	case r.MaxAttempts < 1 || r.MaxAttempts > 3:
		return r, fmt.Errorf("rebalance: Config.Retry.MaxAttempts is %d, must be 1 to 3", r.MaxAttempts)
	}
	return r, nil
}

func checkCompaction(c cluster.Compaction) (cluster.Compaction, error) {
	if c.Threshold < 0 || c.Threshold > 100 {
		return c, fmt.Errorf("rebalance: Config.Compaction.Threshold is %d, must be 0 to 100", c.Threshold)
	}
	if c.PerNode < 0 {
		return c, fmt.Errorf("rebalance: Config.Compaction.PerNode is %d, must not be negative", c.PerNode)
	}
	c.Threshold, c.PerNode = cmp.Or(c.Threshold, 30), cmp.Or(c.PerNode, 3)
	return c, nil
}

func checkVerification(v cluster.Verification) error {
	switch v {
	case cluster.VerifyNothing, cluster.VerifySeqnos, cluster.VerifyData:
		return nil
	}
	return fmt.Errorf("rebalance: Config.Verify is %q, must be empty, %q or %q", string(v), cluster.VerifySeqnos, cluster.VerifyData)
}

func checkManagement(m cluster.Management, encrypted bool) error {
	wrong := func(field string, err error) error { return &cluster.ManagementError{Field: field, Err: err} }
	if m.Disabled {
		return nil
	}
	if m.TLS != nil && !encrypted {
		return wrong("TLS", errors.New("is set, but the management port can only use TLS if the connections to the nodes also use TLS"))
	}
	if m.Listener != nil {
		if m.Listen != "" {
			return wrong("Listener", errors.New("cannot be combined with Listen"))
		}
		m.Listen = m.Listener.Addr().String()
	}
	if m.Listen != "" {
		host, _, err := net.SplitHostPort(m.Listen)
		if err != nil {
			return wrong("Listen", err)
		}
		if ip := net.ParseIP(host); m.Advertise == "" && (host == "" || (ip != nil && ip.IsUnspecified())) {
			return wrong("Advertise", fmt.Errorf("is missing: clients cannot connect to %q", m.Listen))
		}
	}
	for _, advertised := range []struct{ field, addr string }{{"Advertise", m.Advertise}, {"External", m.External}} {
		if why := textProblem(advertised.addr, maxAddress); why != "" {
			return wrong(advertised.field, errors.New(why))
		}
		if err := checkAdvertised(advertised.addr); err != nil {
			return wrong(advertised.field, err)
		}
	}
	return nil
}

// checkAdvertised checks the syntax of an address that is advertised to clients. An empty address
// is valid. The manager never connects to such an address itself, so without this check, only the
// clients would notice a mistake in it.
func checkAdvertised(addr string) error {
	if addr == "" {
		return nil
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	if n, err := strconv.ParseUint(port, 10, 16); host == "" || err != nil || n == 0 {
		return fmt.Errorf("%q must be HOST:PORT, with a port from 1 to 65535", addr)
	}
	return nil
}

// ErrNoCertificate means that the manager can't serve its clients over TLS, because it has no
// certificate to present to them.
var ErrNoCertificate = errors.New("there is no TLS certificate to present to clients")

// ManagementTLS returns the TLS configuration for serving clients, or nil for plain TCP. Its
// certificate may change at any time, like the certificate for connections to nodes.
func ManagementTLS(c *cluster.Config) (*tls.Config, error) {
	if !Encrypted(c) {
		return nil, nil
	}
	if m := c.Management.TLS; m != nil {
		if len(m.Certificates) == 0 && m.GetCertificate == nil && m.GetConfigForClient == nil {
			return nil, ErrNoCertificate
		}
		return m.Clone(), nil
	}
	certificate := func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		config, err := Encryption(c)()
		if err != nil {
			return nil, err
		}
		if config == nil || len(config.Certificates) == 0 {
			return nil, ErrNoCertificate
		}
		return &config.Certificates[0], nil
	}
	if _, err := certificate(nil); err != nil {
		return nil, err
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: certificate}, nil
}

// Encryption returns a function that provides the TLS configuration for each new
// connection to a node.
func Encryption(c *cluster.Config) func() (*tls.Config, error) {
	if c.TLSSource != nil {
		return c.TLSSource
	}
	always := c.TLS
	return func() (*tls.Config, error) { return always, nil }
}

// HasClientCertificate reports whether the manager might have a TLS client certificate for its
// connections to nodes. If the TLS configuration can't be loaded, it assumes so.
func HasClientCertificate(c *cluster.Config) bool {
	config, err := Encryption(c)()
	return err != nil || (config != nil && (len(config.Certificates) > 0 || config.GetClientCertificate != nil))
}

// defaultEventLog is the default number of events to keep: enough for a rebalance that moves all
// 1024 vbuckets of a bucket.
const (
	defaultEventLog = 20_000
	maxEventLog     = 1_000_000
)

// NamesOf returns the names of nodes, in the same order.
func NamesOf(nodes []cluster.Node) []string {
	names := make([]string, len(nodes))
	for i, node := range nodes {
		names[i] = node.Name
	}
	return names
}

// Live has the settings that can change while the cluster is open, apart from the nodes and the
// credentials.
type Live struct {
	JanitorInterval time.Duration
	Retry           cluster.RetryConfig
	Verify          cluster.Verification
	VerifyInterval  time.Duration
	Compaction      cluster.Compaction
	// Throttle is the throttle from the configuration; a command may have overridden it since.
	Throttle  cluster.Throttle
	DiskSpace map[string]int64
	// AutoFailover has the settings from the configuration, with defaults filled in. The settings
	// in effect may differ, because an operator can change them at run time.
	AutoFailover cluster.AutoFailoverSettings
}

// Commanded returns the given throttle if it differs from the configured one, and nil otherwise.
// Given the current throttle, it thus tells whether an operator has overridden the configuration at
// run time.
func (l *Live) Commanded(throttle *cluster.Throttle) *cluster.Throttle {
	if *throttle == l.Throttle {
		return nil
	}
	return throttle
}

// Of extracts the [Live] settings from c.
func Of(c *cluster.Config) *Live {
	return &Live{
		JanitorInterval: c.JanitorInterval, Retry: c.Retry, Verify: c.Verify, Compaction: c.Compaction, Throttle: c.Throttle,
		DiskSpace: c.DiskSpace, AutoFailover: MergeAutoFailover(c.AutoFailover, c.AutoFailover), VerifyInterval: c.VerifyInterval,
	}
}
