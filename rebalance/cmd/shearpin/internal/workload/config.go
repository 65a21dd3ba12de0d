package workload

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Config is the part of a cluster configuration that a client needs: where the active of each vbucket is. It is
// immutable.
type Config struct {
	// Epoch and Rev order configurations, Epoch first.
	Epoch, Rev int64
	// addrs are the nodes' addresses, indexed as in chains; "" if a node has no data service.
	addrs []string
	// chains has one chain per vbucket: indexes into addrs, -1 for undefined, the active first.
	chains [][]int
	// forward are the chains that a rebalance is moving to; nil if none runs.
	forward [][]int
}

// ErrNoMap means that a configuration has no vbucket map, as before a bucket is selected.
var ErrNoMap = errors.New("configuration without a vbucket map")

// configJSON has the keys that matter here.
type configJSON struct {
	Rev      int64 `json:"rev"`
	RevEpoch int64 `json:"revEpoch"`
	NodesExt []struct {
		Hostname string         `json:"hostname"`
		Services map[string]int `json:"services"`
	} `json:"nodesExt"`
	Map *struct {
		Chains  [][]int `json:"vBucketMap"`
		Forward [][]int `json:"vBucketMapForward"`
	} `json:"vBucketServerMap"`
}

// ParseConfig parses a configuration sent by the node at host (no port), which replaces "$HOST" and missing host names.
// Chains index into nodesExt. It fails with [ErrNoMap], or if a chain points outside the list.
func ParseConfig(raw []byte, host string) (*Config, error) {
	var doc configJSON
	if err := json.Unmarshal(raw, &doc); err != nil {
		return nil, fmt.Errorf("cluster configuration: %w", err)
	}
	if doc.Map == nil || len(doc.Map.Chains) == 0 {
		return nil, ErrNoMap
	}
	c := &Config{Epoch: doc.RevEpoch, Rev: doc.Rev, chains: doc.Map.Chains, forward: doc.Map.Forward}
	for _, node := range doc.NodesExt {
		c.addrs = append(c.addrs, nodeAddr(node.Hostname, host, node.Services["kv"]))
	}
	for _, chains := range [][][]int{c.chains, c.forward} {
		for vb, chain := range chains {
			for _, at := range chain {
				if at < -1 || at >= len(c.addrs) {
					return nil, fmt.Errorf("cluster configuration: vbucket %d names node %d of %d", vb, at, len(c.addrs))
				}
			}
		}
	}
	return c, nil
}

func nodeAddr(name, host string, port int) string {
	if port == 0 {
		return ""
	}
	if name == "" || name == "$HOST" {
		name = host
	}
	return net.JoinHostPort(name, strconv.Itoa(port))
}

// NewerThan reports whether c was published after old; nil is older than all.
func (c *Config) NewerThan(old *Config) bool {
	switch {
	case old == nil:
		return true
	case c.Epoch != old.Epoch:
		return c.Epoch > old.Epoch
	}
	return c.Rev > old.Rev
}

// VBuckets is the number of vbuckets.
func (c *Config) VBuckets() int { return len(c.chains) }

// Active is the address of the node that is active for vb; false if there is none now.
func (c *Config) Active(vb uint16) (addr string, ok bool) { return c.first(c.chains, vb) }

// Next is the address of the node that a rebalance will make active for vb; false if none runs.
func (c *Config) Next(vb uint16) (addr string, ok bool) { return c.first(c.forward, vb) }

func (c *Config) first(chains [][]int, vb uint16) (addr string, ok bool) {
	if int(vb) >= len(chains) || len(chains[vb]) == 0 || chains[vb][0] < 0 {
		return "", false
	}
	addr = c.addrs[chains[vb][0]]
	return addr, addr != ""
}

// Addrs are the addresses of all nodes with the data service.
func (c *Config) Addrs() []string {
	var out []string
	for _, addr := range c.addrs {
		if addr != "" {
			out = append(out, addr)
		}
	}
	return out
}

// VBucketOf maps a key to one of n vbuckets, as all clients do.
func VBucketOf(key string, n int) uint16 {
	return vbmap.VBucketOf(key, n)
}
