package kvnode

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"
)

// Options describe a node. Only Name is required.
//
// The password is hidden when Options are formatted, logged or encoded. But it does appear if you
// print a struct that holds the Options in an unexported field, because package fmt calls no
// methods on such fields.
type Options struct {
	// Name is the node's name in topologies, logs and fault records.
	Name string

	// Addr is the TCP address to listen on. The default is a free port on the loopback interface.
	Addr string

	// Listener replaces Addr, for example with an in-memory listener for tests in virtual time. The
	// node closes it, even if the start fails.
	Listener net.Listener

	// Dial connects to another node, to download a vbucket's file from it. The default is a
	// [net.Dialer].
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)

	// TLS makes the node accept only TLS connections, and must include a certificate. If ClientAuth
	// is set, clients need a certificate in addition to their login. The node uses a clone of the
	// configuration.
	TLS *tls.Config

	// User and Password are the node's own account, for SASL PLAIN and SCRAM. If both are empty and
	// there is no PasswordFile, clients need not log in.
	User, Password string

	// PasswordFile and RBACFile are the paths of files that define additional users, in the formats
	// of engines 7.6 and later. The node reads them at each start, and again on ISASL_REFRESH and
	// RBAC_REFRESH. Privileges apply to whole buckets. The privileges for system attributes and
	// system collections are not checked.
	PasswordFile, RBACFile string

	// Mechanisms are the supported SASL mechanisms: SCRAM-SHA512, SCRAM-SHA256, SCRAM-SHA1, PLAIN.
	// Empty means all. Without PLAIN the password is never sent.
	Mechanisms []string

	// WithoutPrivileges lists privileges to withhold from the node's own account; by default it has
	// all of them. Use the engine's names: NodeSupervisor, Administrator, SimpleStats, Stats,
	// DcpConsumer, DcpProducer, DcpStream. [Version72] has BucketManagement, NodeManagement and
	// SecurityManagement instead of the first two.
	WithoutPrivileges []string

	// Version is the engine version that the node behaves like. The default is [Version80].
	Version Version

	// Log gets one line per state change. By default, nothing is logged.
	Log *slog.Logger

	// Hooks is called for the control frames of replications, for tests that need a faulty node.
	// May be nil.
	Hooks Interceptor

	// Faults is called for every connection and every disk access. Package fault has a scriptable
	// implementation. May be nil.
	Faults Faults

	// Dir is the directory for the buckets. It is created if necessary, and only one node can use
	// it at a time. Without it, [Node.Stop] and [Node.Kill] lose everything, and every seqno counts
	// as persisted at once.
	Dir string

	// BucketsOnDemand makes the node start with no open buckets, as real engines do. CREATE_BUCKET
	// then opens the bucket of that name in Dir, which warms up with its vbuckets in their former
	// states. By default, the node opens all buckets in Dir when it starts.
	BucketsOnDemand bool

	// DiskRate limits the speed of the disk, in bytes per second, for writes and for reads after a
	// restart. 0 means no limit, and [DiskStalled] makes the disk hang. [Node.SetDiskRate] changes
	// it.
	DiskRate int64

	// DiskNoSync skips fsync, for tests. Persisted data then survives a crash of the process, but
	// not a crash of the machine.
	DiskNoSync bool

	// AbortsWrongWrites reproduces a bug of engine 8.0.1. When a new topology leaves a vbucket
	// without a majority, the node should abort the durable writes that clients are waiting for.
	// With this option, it aborts the same number of writes, but picks the oldest undecided ones.
	// Those may be inherited from a previous active, which has already told their clients that they
	// succeeded.
	AbortsWrongWrites bool

	// PersistenceTimeout limits how long a SEQNO_PERSISTENCE waits before it gets a temporary
	// failure. The default is 30 s, as in real engines.
	PersistenceTimeout time.Duration

	// IdleTimeout is how long a DCP peer may go without reading or answering NOOPs before the node
	// closes the connection. It is also the timeout for TLS handshakes. The default is 360 s.
	IdleTimeout time.Duration

	// Now is the clock for expiring documents. The default is [time.Now].
	Now func() time.Time

	// ExpiryInterval is how often the expiry pager runs. The default is 10 minutes, as
	// in real engines.
	ExpiryInterval time.Duration

	// CheckpointItems is how many of a vbucket's newest changes are streamed as if from memory. A
	// stream that needs older changes gets a disk snapshot, and its statistics report a backfill.
	// The default is 10 000.
	CheckpointItems int

	// TakeoverMaxTime is how long a takeover may stream while clients keep writing. After that,
	// writes to the vbucket get a temporary failure, so that the takeover can finish. The default
	// is 60 s.
	TakeoverMaxTime time.Duration
}

// String shows the node's name, address and user.
func (o Options) String() string {
	return fmt.Sprintf("%s (%s, %s:[redacted])", o.Name, o.Addr, o.User)
}

// GoString is [Options.String], for %#v.
func (o Options) GoString() string { return o.String() }

// Format is [Options.String] for every verb.
func (o Options) Format(f fmt.State, _ rune) { fmt.Fprint(f, o.String()) }

// LogValue is [Options.String], for log records.
func (o Options) LogValue() slog.Value { return slog.StringValue(o.String()) }

// MarshalText is [Options.String], for encoders that would otherwise write the fields.
func (o Options) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

const (
	defaultPersistenceTimeout = 30 * time.Second
	defaultIdleTimeout        = 360 * time.Second
	defaultTakeoverMaxTime    = 60 * time.Second
	defaultExpiryInterval     = 10 * time.Minute
	defaultCheckpointItems    = 10_000
)

// validate checks o and fills in defaults.
func (o *Options) validate() error {
	if o.Name == "" {
		return errors.New("kvnode: Options.Name is missing")
	}
	if o.Listener != nil && o.Addr != "" {
		return fmt.Errorf("kvnode: Options.Addr %q cannot be combined with a Listener", o.Addr)
	}
	o.Mechanisms, o.WithoutPrivileges = slices.Clone(o.Mechanisms), slices.Clone(o.WithoutPrivileges)
	if err := validTLS(o.TLS); err != nil {
		return err
	}
	if (o.PasswordFile == "") != (o.RBACFile == "") {
		return errors.New("kvnode: Options.PasswordFile and RBACFile must be given together")
	}
	if o.Version > Version72 {
		return fmt.Errorf("kvnode: unsupported version %v", o.Version)
	}
	for _, d := range []*time.Duration{&o.PersistenceTimeout, &o.IdleTimeout, &o.TakeoverMaxTime, &o.ExpiryInterval} {
		if *d < 0 {
			return fmt.Errorf("kvnode: invalid timeout %v", *d)
		}
	}
	if o.CheckpointItems < 0 {
		return fmt.Errorf("kvnode: Options.CheckpointItems is %d, must not be negative", o.CheckpointItems)
	}
	for _, m := range o.Mechanisms {
		if !slices.Contains(saslMechanisms(), m) {
			return fmt.Errorf("kvnode: Options.Mechanisms: unknown mechanism %q", m)
		}
	}
	if o.DiskRate < DiskStalled {
		return fmt.Errorf("kvnode: invalid disk rate %d", o.DiskRate)
	}
	switch {
	case o.Listener != nil:
		o.Addr = o.Listener.Addr().String()
	case o.Addr == "":
		o.Addr = "127.0.0.1:0"
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.TLS != nil {
		o.TLS = o.TLS.Clone()
	}
	o.PersistenceTimeout = cmp.Or(o.PersistenceTimeout, defaultPersistenceTimeout)
	o.IdleTimeout = cmp.Or(o.IdleTimeout, defaultIdleTimeout)
	o.TakeoverMaxTime = cmp.Or(o.TakeoverMaxTime, defaultTakeoverMaxTime)
	o.ExpiryInterval = cmp.Or(o.ExpiryInterval, defaultExpiryInterval)
	o.CheckpointItems = cmp.Or(o.CheckpointItems, defaultCheckpointItems)
	if o.Dial == nil {
		o.Dial = new(net.Dialer).DialContext
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	return nil
}

// Version is the engine version that a node behaves like. Versions differ in what a consumer
// negotiates with its producer and in which order, in the settings that a producer accepts, in how
// buckets are deleted and described, in the privileges that commands need, and in a few reported
// strings and numbers.
type Version uint8

// The versions. The zero value is the newest.
const (
	Version80 Version = iota
	Version72
)

// String is the version, such as "8.0".
func (v Version) String() string {
	switch v {
	case Version80:
		return "8.0"
	case Version72:
		return "7.2"
	}
	return fmt.Sprintf("Version(%d)", uint8(v))
}

// server is the answer to VERSION. Clients expect three numbers and a build.
func (v Version) server() string { return v.String() + ".0-0000-shearpin" }

// choose returns its first argument for [Version72], and its second for [Version80].
func (v Version) choose(in72, in80 string) string {
	if v == Version72 {
		return in72
	}
	return in80
}

// noSuchConnection is the status in STAT dcp-vbtakeover for an unknown connection.
func (v Version) noSuchConnection() string {
	return v.choose("does_not_exist", "connection_does_not_exist")
}

// parseDeleteValue parses the body of DELETE_BUCKET, whose syntax depends on the engine version. It
// reports whether the body explicitly turns the option "force" off, and whether it is valid.
func (v Version) parseDeleteValue(value []byte) (isGraceful, isValid bool) {
	switch {
	case len(value) == 0:
		return false, true
	case v == Version72:
		isGraceful = string(value) == "force=false"
		return isGraceful, isGraceful || string(value) == "force=true"
	}
	options := struct{ Force bool }{Force: true}
	err := json.Unmarshal(value, &options)
	return !options.Force, err == nil
}

// scramIterations returns the number of iterations for deriving keys from a password. The number
// for 7.2 is taken from the password files that ship with that engine.
func (v Version) scramIterations() int {
	if v == Version72 {
		return 4000
	}
	return 4096
}
