package config

import (
	"fmt"
	"math"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// checker validates a configuration's values, and the files that they name. It runs after decoding.
// If a field couldn't be decoded because its YAML had the wrong structure, the checker sees that
// field as empty.
type checker struct {
	c *Config
	// warnings are about settings that work, but are probably not intended.
	errors, warnings Errors
	listeners        []listener
}

// result returns all errors and warnings, in the order of the file.
func (ck *checker) result() (warnings Errors, err error) {
	if len(ck.errors) > 0 {
		err = ck.errors.sortByPosition()
	}
	return ck.warnings.sortByPosition(), err
}

// errorf records a validation error for a field.
func (ck *checker) errorf(field, format string, args ...any) {
	ck.errors = append(ck.errors, ck.c.validationError(field, fmt.Sprintf(format, args...)))
}

// accept records a validation error for a field, unless the given message is empty. It returns true
// if the message is empty, which means that the field is valid.
func (ck *checker) accept(field, why string) bool {
	if why != "" {
		ck.errorf(field, "%s", why)
	}
	return why == ""
}

// noError records err as a validation error, and reports whether it was nil.
func (ck *checker) noError(field string, err error) bool {
	if err != nil {
		ck.errorf(field, "%v", err)
	}
	return err == nil
}

// require records a validation error if a value is empty. purpose says what the key is for.
func (ck *checker) require(field, value, purpose string) {
	if value == "" {
		ck.errorf(field, "is missing: %s", purpose)
	}
}

// warnf records a warning.
func (ck *checker) warnf(field, format string, args ...any) {
	ck.warnings = append(ck.warnings, ck.c.validationError(field, fmt.Sprintf(format, args...)))
}

// validationError returns an error about a field, with the field's line and column in the file. If
// the file lacks that field, the error gets the position of the nearest section that encloses it.
func (c *Config) validationError(field, why string) *Error {
	e := &Error{File: c.Path, Field: field, Why: why}
	for at := field; ; at = parent(at) {
		if p := c.at[at]; p != nil {
			e.Line, e.Column = p.Line, p.Column
		}
		if e.Line > 0 || at == "" {
			return e
		}
	}
}

// parent returns the path of the object that contains field.
func parent(field string) string { return field[:max(strings.LastIndexAny(field, ".["), 0)] }

// checkRange checks that n, if it is set, is between low and high.
func (ck *checker) checkRange(field string, n, low, high int) {
	if _, given := ck.c.at[field]; !given || (low <= n && n <= high) {
		return
	}
	if high == math.MaxInt {
		ck.errorf(field, "%d must be %d or more", n, low)
	} else {
		ck.errorf(field, "%d must be %d to %d", n, low, high)
	}
}

func (ck *checker) check() {
	ck.nodes()
	ck.credentials()
	ck.buckets()
	ck.control()
	ck.management()
	c := ck.c
	if c.Etcd != nil {
		ck.etcd()
	} else {
		ck.require("store", c.Store, "the file for maps and epochs")
	}
	ck.checkManagers()
	ck.nodeConnections()
	ck.checkPeers()
	if c.Connections < 0 || c.Connections > 64 {
		ck.errorf("connections", "%d must be 1 to 64", c.Connections)
	}
	ck.checkRange("limits.moves_per_node", c.Limits.MovesPerNode, 1, math.MaxInt)
	ck.checkRange("limits.backfills_per_node", c.Limits.BackfillsPerNode, 1, math.MaxInt)
	ck.checkRange("throttle.moves_per_node", c.Throttle.MovesPerNode, 1, math.MaxInt)
	least := settings.MinFrozen(slices.ContainsFunc(c.Nodes, func(n Node) bool { return n.Agent != "" }))
	if frozen := c.Limits.Frozen.Of(); frozen != 0 && frozen < least {
		ck.errorf("limits.frozen", "%v must be at least %v with these nodes", frozen, least)
	}
	if after := c.Retry.After.Of(); after != 0 && (after < 5*time.Second || after > time.Hour) {
		ck.errorf("retry.after", "%v must be 5s to 1h", after)
	}
	ck.checkRange("retry.max_attempts", c.Retry.MaxAttempts, 1, 3)
	ck.autoFailover()
	if v := rebalance.Verification(c.Verify); v != rebalance.VerifyNothing && v != rebalance.VerifySeqnos && v != rebalance.VerifyData {
		ck.errorf("verify", "%q must be %s or %s", c.Verify, rebalance.VerifySeqnos, rebalance.VerifyData)
	}
	ck.log()
}

// nodeConnections checks the settings for connections to nodes.
func (ck *checker) nodeConnections() {
	c := ck.c
	if c.TLS != nil && (c.TLS.Certificate == "") != (c.TLS.Key == "") {
		ck.errorf("tls", "needs both certificate and key, or neither")
	}
	for i, m := range c.Mechanisms {
		field := fmt.Sprintf("mechanisms[%d]", i)
		switch {
		case !slices.Contains(kv.DefaultMechanisms(), kv.Mechanism(m)):
			ck.errorf(field, "%q must be one of %v", m, kv.DefaultMechanisms())
		case slices.Contains(c.Mechanisms[:i], m):
			ck.errorf(field, "%q is listed twice", m)
		}
	}
	if c.Credentials != nil && c.TLS == nil && !c.AllowPlainAuth && slices.Equal(c.Mechanisms, []string{string(kv.Plain)}) {
		ck.errorf("mechanisms", "%s sends the password unencrypted: use tls, or set allow_plain_auth: true", kv.Plain)
	}
}

// checkPeers checks how managers and agents reach each other.
func (ck *checker) checkPeers() {
	if p := ck.c.PeerTLS; p != nil && (p.CA == "" || p.Certificate == "" || p.Key == "") {
		ck.errorf("peer_tls", "needs ca, certificate and key; %s makes them", advice.NoCertificates().Command)
	}
}

func (ck *checker) log() {
	if f := ck.c.Log.Format; f != "" && f != FormatText && f != FormatJSON {
		ck.errorf("log.format", "%q must be %s or %s", f, FormatText, FormatJSON)
	}
}

func (ck *checker) nodes() {
	if len(ck.c.Nodes) == 0 {
		ck.errorf("nodes", "must have at least one node")
	}
	names := map[string]int{}
	addrs := map[string]int{}
	agents := map[string]int{}
	externals := map[string]int{}
	for i, n := range ck.c.Nodes {
		field := fmt.Sprintf("nodes[%d]", i)
		ck.checkUnique(names, "nodes", i, "name", "name", n.Name)
		ck.checkRange(field+".weight", n.Weight, 1, vbmap.MaxWeight)
		if ck.accept(field+".addr", AddrProblem(n.Addr)) {
			ck.checkUnique(addrs, "nodes", i, "addr", "address", n.Addr)
			if system := (rebalance.Node{Addr: n.Addr, SystemPort: n.SystemPort}).SystemAddr(); system != n.Addr {
				ck.checkUnique(addrs, "nodes", i, "system_port", "address", system)
			}
		}
		ck.checkRange(field+".system_port", n.SystemPort, 0, math.MaxUint16)
		if ck.checkAdvertised(field+".external", n.External) {
			ck.checkUnique(externals, "nodes", i, "external", "external address", n.External)
		}
		if n.Agent != "" && ck.accept(field+".agent", AgentProblem(n.Agent)) {
			ck.checkUnique(agents, "nodes", i, "agent", "agent", n.Agent)
		}
	}
}

// checkUnique checks that a value in a list entry, such as nodes[2].name, is set and differs from
// the values in all earlier entries. Otherwise it records a validation error.
//
// Call it for each entry in turn with the same map, in which it remembers the index of each value.
// The what parameter is the noun for the value in the error message.
func (ck *checker) checkUnique(seen map[string]int, list string, i int, key, what, value string) {
	field := fmt.Sprintf("%s[%d].%s", list, i, key)
	if value == "" {
		ck.errorf(field, "is missing")
	} else if first, twice := seen[value]; twice {
		ck.errorf(field, "%q is also the %s of %s[%d]", value, what, list, first)
	} else {
		seen[value] = i
	}
}

// AddrProblem describes why addr is not a valid address to connect to. It returns "" if
// addr is valid.
func AddrProblem(addr string) string {
	if addr == "" {
		return "is missing"
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil || host == "" {
		return fmt.Sprintf("%q must be host:port", addr)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Sprintf("%q: the port must be a number from 1 to 65535", addr)
	}
	return ""
}

// AgentProblem is [AddrProblem] for an agent, which may be on a unix socket.
func AgentProblem(addr string) string {
	path, ok := transport.Socket(addr)
	if !ok {
		return AddrProblem(addr)
	}
	if !filepath.IsAbs(path) || strings.Contains(path, ":") {
		return fmt.Sprintf("%q must be unix: followed by an absolute path without colons", addr)
	}
	return loopback.SocketProblem(path)
}

func (ck *checker) credentials() {
	c := ck.c.Credentials
	if c == nil {
		return
	}
	if c.User == "" {
		ck.errorf("credentials.user", "is missing")
	}
	places := 0
	for _, place := range []string{c.Password, c.PasswordFile, c.PasswordEnv} {
		if place != "" {
			places++
		}
	}
	if places != 1 {
		ck.errorf("credentials", "must have exactly one of password_file, password_env and password, has %d", places)
	}
}

func (ck *checker) buckets() {
	names := map[string]int{}
	for i, b := range ck.c.Buckets {
		field := fmt.Sprintf("buckets[%d]", i)
		ck.checkUnique(names, "buckets", i, "name", "name", b.Name)
		asWritten := struct { // a pointer, because 0 would otherwise mean the default
			Bucket
			VBuckets *int
		}{b, &b.VBuckets}
		for _, wrong := range settings.WrongBucketKeys(b.Kind, asWritten) {
			if _, given := ck.c.at[field+"."+wrong.Key]; given {
				ck.errorf(field+"."+wrong.Key, "%s must be %s", wrong.Value, wrong.Allowed)
			}
		}
	}
}

// checkAdvertised checks an address that is advertised to clients, and reports whether it is set
// and valid.
func (ck *checker) checkAdvertised(field, addr string) bool {
	return addr != "" && ck.accept(field, AddrProblem(addr))
}

func (ck *checker) management() {
	m := ck.c.Management
	switch {
	case (m.Certificate == "") != (m.Key == ""):
		ck.errorf("management", "needs both certificate and key, or neither")
	case m.Certificate != "" && ck.c.TLS == nil:
		ck.errorf("management.certificate", "needs tls: clients connect to the nodes and to the manager the same way")
	}
	if m.Listen != "" && !m.Disabled && ck.checkAddress("management.listen", m.Listen) {
		if host, _, _ := net.SplitHostPort(m.Listen); m.Advertise == "" && allInterfaces(host) {
			ck.errorf("management.advertise", "is missing: clients cannot connect to %q", m.Listen)
		}
	}
	ck.checkAdvertised("management.advertise", m.Advertise)
	if ck.checkAdvertised("management.external", m.External) && m.Disabled {
		ck.errorf("management.external", "cannot be combined with disabled")
	}
	ck.checkRange("compaction.threshold", ck.c.Compaction.Threshold, 1, 100)
	ck.checkRange("compaction.vbuckets_per_node", ck.c.Compaction.PerNode, 1, math.MaxInt)
}

func (ck *checker) control() {
	c := ck.c.Control
	if c.Socket == "" && c.Listen == "" {
		ck.errorf("control", "is missing: it needs a socket, or an address to listen on")
	}
	ck.accept("control.socket", loopback.SocketProblem(ck.c.Resolve(c.Socket)))
	if c.Listen == "" || ck.checkAddress("control.listen", c.Listen) {
		ck.checkAccess()
	}
}

// listener is a listening address in the configuration.
type listener struct {
	field, host string
	port        int
}

// checkAddress checks that addr is a valid listening address, and doesn't conflict with the
// addresses that were checked before.
func (ck *checker) checkAddress(field, addr string) bool {
	host, service, err := net.SplitHostPort(addr)
	port, portErr := net.LookupPort("tcp", service) //nolint:noctx // as net.Listen reads it, without the network
	switch {
	case addr == "":
		ck.errorf(field, "is missing")
	case err != nil:
		ck.errorf(field, "%q must be host:port", addr)
	case portErr != nil:
		ck.errorf(field, "%q: the port must be a number from 0 to 65535", addr)
	default:
		for _, other := range ck.listeners {
			if port != 0 && port == other.port && (host == other.host || allInterfaces(host) || allInterfaces(other.host)) {
				ck.errorf(field, "%d is also the port of %s", port, other.field)
			}
		}
		ck.listeners = append(ck.listeners, listener{field, host, port})
		return true
	}
	return false
}

// allInterfaces reports whether a listener on host binds to all interfaces.
func allInterfaces(host string) bool { return host == "" || net.ParseIP(host).IsUnspecified() }
