// Package config reads the file that describes a cluster to its manager.
//
// Nothing is converted silently: an unknown key, a duplicate node, an address without a port or a
// number instead of text is a validation error. All errors are reported together, each with file,
// line, column and field, and a file with any of them is refused.
package config

import (
	"io"
	"path/filepath"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/token"

	"github.com/shearpin/shearpin/rebalance"
)

// Config is the content of a manager's configuration file. Paths are kept as written;
// [Config.Resolve] resolves them relative to the file.
type Config struct {
	// Path is the path of the file itself.
	Path string `yaml:"-"`
	// at maps each field to its position in the file.
	at map[string]*token.Position `yaml:"-"`
	// invalid means that the file itself has errors.
	invalid bool `yaml:"-"`

	Nodes       []Node       `yaml:"nodes"`
	Credentials *Credentials `yaml:"credentials"`
	TLS         *TLS         `yaml:"tls"`
	// PeerTLS is for connections between managers and agents.
	PeerTLS *PeerTLS `yaml:"peer_tls"`
	// Mechanisms are the allowed SASL mechanisms in order of preference; empty means all.
	Mechanisms     []string `yaml:"mechanisms"`
	AllowPlainAuth bool     `yaml:"allow_plain_auth"`

	// Store is the file for maps, epochs and reports. Only one manager can have it open.
	Store string `yaml:"store"`
	// Etcd replaces Store if there are several managers. Managers are the URLs at which commands
	// look for the leader.
	Etcd     *Etcd    `yaml:"etcd"`
	Managers []string `yaml:"managers"`
	// Buckets are created if they do not exist.
	Buckets         []Bucket `yaml:"buckets"`
	Connections     int      `yaml:"connections"`
	JanitorInterval Duration `yaml:"janitor_interval"`
	Seed            uint64   `yaml:"seed"`
	// Verify selects how a rebalance compares each new copy of a vbucket with the active, before
	// the vbucket switches to its new chain. If it is empty, nothing is compared.
	Verify   string   `yaml:"verify"`
	Retry    Retry    `yaml:"retry"`
	Throttle Throttle `yaml:"throttle"`
	Limits   Limits   `yaml:"limits"`

	// VerifyInterval is how often all copies are compared in the background; by default, never.
	VerifyInterval Interval `yaml:"verify_interval"`

	AutoFailover AutoFailover `yaml:"auto_failover"`

	Control    Control    `yaml:"control"`
	Management Management `yaml:"management"`
	Compaction Compaction `yaml:"compaction"`
	Log        Log        `yaml:"log"`

	// Name is the cluster's name. If the manager of another cluster tries to use this cluster's
	// nodes, it gets an error that includes this name.
	Name string `yaml:"name"`
}

// Node is one KV node.
type Node struct {
	Name   string `yaml:"name"`
	Addr   string `yaml:"addr"`
	Group  string `yaml:"group"`
	Weight int    `yaml:"weight"`
	// Agent is the host:port of the node's agent. It is empty if the node has no agent, in which
	// case the manager itself runs the replication streams into the node.
	Agent string `yaml:"agent"`
	// External is the node's host:port for clients that cannot reach Addr.
	External string `yaml:"external"`
	// SystemPort is the node's port for managers, agents and replication, on the host of Addr; 0 if
	// there is none.
	SystemPort int `yaml:"system_port"`
	// Disk is the disk space for the node's buckets; 0 if it is not configured.
	Disk Bytes `yaml:"disk"`
}

// TLS names the PEM files for connections to nodes.
type TLS struct {
	CA          string `yaml:"ca"`
	Certificate string `yaml:"certificate"`
	Key         string `yaml:"key"`
	ServerName  string `yaml:"server_name"`
}

// PeerTLS names the PEM files with which managers and agents authenticate each other. All three
// files are required.
type PeerTLS struct {
	CA          string `yaml:"ca"`
	Certificate string `yaml:"certificate"`
	Key         string `yaml:"key"`
}

// Bucket is a bucket that the manager creates, unless it exists or has been deleted.
type Bucket struct {
	Name     string `yaml:"name"`
	VBuckets int    `yaml:"vbuckets"`
	// Replicas is nil if the file omits the key. In that case a new bucket gets the default number,
	// and an existing bucket is accepted with whatever number of replicas it has.
	Replicas  *int   `yaml:"replicas"`
	Quota     Bytes  `yaml:"quota"`
	Directory string `yaml:"directory"`
	// Each of the following settings is empty if its key is missing.
	Kind     rebalance.BucketKind `yaml:"kind"`
	Eviction rebalance.Eviction   `yaml:"eviction"`
	Copy     rebalance.CopyMethod `yaml:"copy"`
	Backend  string               `yaml:"backend"`

	MaxTTL             rebalance.Lifetime `yaml:"max_ttl"`
	MinDurability      string             `yaml:"min_durability"`
	Compression        string             `yaml:"compression"`
	TombstoneAge       rebalance.Lifetime `yaml:"tombstone_age"`
	ConflictResolution string             `yaml:"conflict_resolution"`
}

// Retry says whether failed rebalances are retried automatically.
type Retry struct {
	Enabled     bool     `yaml:"enabled"`
	After       Duration `yaml:"after"`
	MaxAttempts int      `yaml:"max_attempts"`
}

// Throttle limits the load that rebalances cause.
type Throttle struct {
	MovesPerNode   int  `yaml:"moves_per_node"`
	BytesPerSecond Rate `yaml:"bytes_per_second"`
}

// Limits are those fields of rebalance.Limits that an operator may want to change.
type Limits struct {
	MovesPerNode     int               `yaml:"moves_per_node"`
	BackfillsPerNode int               `yaml:"backfills_per_node"`
	Grace            Duration          `yaml:"grace"`
	Prepare          Duration          `yaml:"prepare"`
	Query            Duration          `yaml:"query"`
	Apply            Duration          `yaml:"apply"`
	Ready            Duration          `yaml:"ready"`
	Stop             Duration          `yaml:"stop"`
	Stuck            Duration          `yaml:"stuck"`
	Frozen           Duration          `yaml:"frozen"`
	Move             MoveLimits        `yaml:"move"`
	Replication      ReplicationLimits `yaml:"replication"`
}

// MoveLimits are the timeouts for the steps of a move. A move fails if a step makes no progress
// within its timeout.
type MoveLimits struct {
	Backfill    Duration `yaml:"backfill"`
	Persistence Duration `yaml:"persistence"`
	Takeover    Duration `yaml:"takeover"`
	State       Duration `yaml:"state"`
	Stream      Duration `yaml:"stream"`
}

// ReplicationLimits are the timeouts for the steps of a replication. A replication fails if a step
// makes no progress within its timeout.
type ReplicationLimits struct {
	Add              Duration `yaml:"add"`
	AddAfterRollback Duration `yaml:"add_after_rollback"`
	Close            Duration `yaml:"close"`
	Takeover         Duration `yaml:"takeover"`
	Connect          Duration `yaml:"connect"`
	Join             Duration `yaml:"join"`
	Stall            Duration `yaml:"stall"`
	Grace            Duration `yaml:"grace"`
}

// Control is where the control API listens: on a unix socket, over TCP, or both.
type Control struct {
	// Socket is the path of a unix socket that only its owner can use.
	Socket string `yaml:"socket"`
	// Listen is the host:port of the TCP listener. Callers over TCP need a token: either the admin
	// token in TokenFile, or one of Tokens.
	Listen    string  `yaml:"listen"`
	TokenFile string  `yaml:"token_file"`
	Tokens    []Token `yaml:"tokens"`
	// TLS encrypts the connections to Listen.
	TLS *ControlTLS `yaml:"tls"`
	// Anywhere allows Listen to be reachable from other machines even without TLS.
	Anywhere bool `yaml:"anywhere"`
}

// Management is the HTTP API that client libraries bootstrap from.
type Management struct {
	Disabled  bool   `yaml:"disabled"`
	Listen    string `yaml:"listen"`
	Advertise string `yaml:"advertise"`
	External  string `yaml:"external"`
	// Certificate and Key are the server's TLS key pair. The default is the pair used for
	// connections to nodes.
	Certificate string `yaml:"certificate"`
	Key         string `yaml:"key"`
}

// Compaction says when nodes compact their files.
type Compaction struct {
	Disabled  bool `yaml:"disabled"`
	Threshold int  `yaml:"threshold"`
	PerNode   int  `yaml:"vbuckets_per_node"`
}

// Log configures the log on standard error.
type Log struct {
	Level  Level  `yaml:"level"`
	Format string `yaml:"format"`
}

// Log formats. The default is text on a terminal and JSON elsewhere.
const (
	FormatText = "text"
	FormatJSON = "json"
)

// Resolve resolves path relative to the folder of the configuration file. An empty path
// stays empty.
func (c *Config) Resolve(path string) string {
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(c.Path), path)
}

// Write writes the configuration as YAML, without comments, defaults and the password.
func (c *Config) Write(w io.Writer) error {
	public := *c
	if c.Credentials != nil {
		login := *c.Credentials
		public.Credentials = &login
		if login.Password != "" {
			login.Password = "(hidden)"
		}
	}
	text, err := yaml.MarshalWithOptions(public, yaml.OmitZero())
	if err == nil {
		_, err = w.Write(text)
	}
	return err
}

// Secrets returns all passwords and tokens of the configuration that can be read.
func (c *Config) Secrets() (secrets []string) {
	if login, err := c.login(); err == nil && login.Password != "" {
		secrets = append(secrets, login.Password)
	}
	if c.Etcd != nil {
		if password, err := ReadSecret(c.Resolve(c.Etcd.PasswordFile)); err == nil {
			secrets = append(secrets, password)
		}
	}
	for _, t := range c.Control.AllTokens() {
		if token, err := ReadToken(c.Resolve(t.File)); err == nil {
			secrets = append(secrets, token)
		}
	}
	return secrets
}
