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

// checker checks values, and the files that they name. Values of fields with the wrong structure are empty.
type checker struct {
	c *Config
	// warnings are about settings that work, but are probably not intended.
	errors, warnings Errors
	listeners        []listener
}

// result returns all mistakes and warnings, in the order of the file.
func (k *checker) result() (warnings Errors, err error) {
	if len(k.errors) > 0 {
		err = k.errors.sorted()
	}
	return k.warnings.sorted(), err
}

// errorf records a validation error for a field.
func (k *checker) errorf(field, format string, args ...any) {
	k.errors = append(k.errors, k.c.mistake(field, fmt.Sprintf(format, args...)))
}

// accept records why as a mistake, unless it is empty. It reports whether it was empty.
func (k *checker) accept(field, why string) bool {
	if why != "" {
		k.errorf(field, "%s", why)
	}
	return why == ""
}

// noError records err as a validation error, and reports whether it was nil.
func (k *checker) noError(field string, err error) bool {
	if err != nil {
		k.errorf(field, "%v", err)
	}
	return err == nil
}

// require records a mistake if a value is empty. purpose says what the key is for.
func (k *checker) require(field, value, purpose string) {
	if value == "" {
		k.errorf(field, "is missing: %s", purpose)
	}
}

// warnf records a warning.
func (k *checker) warnf(field, format string, args ...any) {
	k.warnings = append(k.warnings, k.c.mistake(field, fmt.Sprintf(format, args...)))
}

// mistake returns an error at the position of a field or, if the field is missing, of its parent.
func (c *Config) mistake(field, why string) *Error {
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

// parent is the path of the object that has the field.
func parent(field string) string { return field[:max(strings.LastIndexAny(field, ".["), 0)] }

// within checks a number, if it is given.
func (k *checker) within(field string, n, low, high int) {
	if _, given := k.c.at[field]; !given || low <= n && n <= high {
		return
	}
	if high == math.MaxInt {
		k.errorf(field, "%d must be %d or more", n, low)
	} else {
		k.errorf(field, "%d must be %d to %d", n, low, high)
	}
}

func (k *checker) check() {
	k.nodes()
	k.credentials()
	k.buckets()
	k.control()
	k.management()
	c := k.c
	if c.Etcd != nil {
		k.etcd()
	} else {
		k.require("store", c.Store, "the file for maps and epochs")
	}
	k.managers()
	k.nodeConnections()
	k.peers()
	if c.Connections < 0 || c.Connections > 64 {
		k.errorf("connections", "%d must be 1 to 64", c.Connections)
	}
	k.within("limits.moves_per_node", c.Limits.MovesPerNode, 1, math.MaxInt)
	k.within("limits.backfills_per_node", c.Limits.BackfillsPerNode, 1, math.MaxInt)
	k.within("throttle.moves_per_node", c.Throttle.MovesPerNode, 1, math.MaxInt)
	least := settings.MinFrozen(slices.ContainsFunc(c.Nodes, func(n Node) bool { return n.Agent != "" }))
	if frozen := c.Limits.Frozen.Of(); frozen != 0 && frozen < least {
		k.errorf("limits.frozen", "%v must be at least %v with these nodes", frozen, least)
	}
	if after := c.Retry.After.Of(); after != 0 && (after < 5*time.Second || after > time.Hour) {
		k.errorf("retry.after", "%v must be 5s to 1h", after)
	}
	k.within("retry.max_attempts", c.Retry.MaxAttempts, 1, 3)
	k.autoFailover()
	if v := rebalance.Verification(c.Verify); v != rebalance.VerifyNothing && v != rebalance.VerifySeqnos && v != rebalance.VerifyData {
		k.errorf("verify", "%q must be %s or %s", c.Verify, rebalance.VerifySeqnos, rebalance.VerifyData)
	}
	k.log()
}

// nodeConnections checks the settings for connections to nodes.
func (k *checker) nodeConnections() {
	c := k.c
	if c.TLS != nil && (c.TLS.Certificate == "") != (c.TLS.Key == "") {
		k.errorf("tls", "needs both certificate and key, or neither")
	}
	for i, m := range c.Mechanisms {
		field := fmt.Sprintf("mechanisms[%d]", i)
		switch {
		case !slices.Contains(kv.DefaultMechanisms(), kv.Mechanism(m)):
			k.errorf(field, "%q must be one of %v", m, kv.DefaultMechanisms())
		case slices.Contains(c.Mechanisms[:i], m):
			k.errorf(field, "%q is listed twice", m)
		}
	}
	if c.Credentials != nil && c.TLS == nil && !c.AllowPlainAuth && slices.Equal(c.Mechanisms, []string{string(kv.Plain)}) {
		k.errorf("mechanisms", "%s sends the password unencrypted: use tls, or set allow_plain_auth: true", kv.Plain)
	}
}

// peers checks how managers and agents reach each other.
func (k *checker) peers() {
	if p := k.c.PeerTLS; p != nil && (p.CA == "" || p.Certificate == "" || p.Key == "") {
		k.errorf("peer_tls", "needs ca, certificate and key; %s makes them", advice.NoCertificates().Command)
	}
}

func (k *checker) log() {
	if f := k.c.Log.Format; f != "" && f != FormatText && f != FormatJSON {
		k.errorf("log.format", "%q must be %s or %s", f, FormatText, FormatJSON)
	}
}

func (k *checker) nodes() {
	if len(k.c.Nodes) == 0 {
		k.errorf("nodes", "must have at least one node")
	}
	names, addrs, agents, externals := map[string]int{}, map[string]int{}, map[string]int{}, map[string]int{}
	for i, n := range k.c.Nodes {
		field := fmt.Sprintf("nodes[%d]", i)
		k.unique(names, "nodes", i, "name", "name", n.Name)
		k.within(field+".weight", n.Weight, 1, vbmap.MaxWeight)
		if k.accept(field+".addr", AddrProblem(n.Addr)) {
			k.unique(addrs, "nodes", i, "addr", "address", n.Addr)
			if system := (rebalance.Node{Addr: n.Addr, SystemPort: n.SystemPort}).SystemAddr(); system != n.Addr {
				k.unique(addrs, "nodes", i, "system_port", "address", system)
			}
		}
		k.within(field+".system_port", n.SystemPort, 0, math.MaxUint16)
		if k.advertised(field+".external", n.External) {
			k.unique(externals, "nodes", i, "external", "external address", n.External)
		}
		if n.Agent != "" && k.accept(field+".agent", AgentProblem(n.Agent)) {
			k.unique(agents, "nodes", i, "agent", "agent", n.Agent)
		}
	}
}

// once checks that a list entry has a value for a key, and that the value is unique in the list.
func (k *checker) unique(seen map[string]int, list string, i int, key, what, value string) {
	field := fmt.Sprintf("%s[%d].%s", list, i, key)
	if value == "" {
		k.errorf(field, "is missing")
	} else if first, twice := seen[value]; twice {
		k.errorf(field, "%q is also the %s of %s[%d]", value, what, list, first)
	} else {
		seen[value] = i
	}
}

// AddrProblem says what is wrong with an address to connect to, or "".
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
		return fmt.Sprintf("%q must be unix: and an absolute path without colons", addr)
	}
	return loopback.SocketProblem(path)
}

func (k *checker) credentials() {
	c := k.c.Credentials
	if c == nil {
		return
	}
	if c.User == "" {
		k.errorf("credentials.user", "is missing")
	}
	places := 0
	for _, place := range []string{c.Password, c.PasswordFile, c.PasswordEnv} {
		if place != "" {
			places++
		}
	}
	if places != 1 {
		k.errorf("credentials", "must have exactly one of password_file, password_env and password, has %d", places)
	}
}

func (k *checker) buckets() {
	names := map[string]int{}
	for i, b := range k.c.Buckets {
		field := fmt.Sprintf("buckets[%d]", i)
		k.unique(names, "buckets", i, "name", "name", b.Name)
		asWritten := struct { // a pointer, because 0 would otherwise mean the default
			Bucket
			VBuckets *int
		}{b, &b.VBuckets}
		for _, wrong := range settings.WrongBucketKeys(b.Kind, asWritten) {
			if _, given := k.c.at[field+"."+wrong.Key]; given {
				k.errorf(field+"."+wrong.Key, "%s must be %s", wrong.Value, wrong.Allowed)
			}
		}
	}
}

// advertised checks an address that is advertised to clients, and reports whether there is a valid one.
func (k *checker) advertised(field, addr string) bool {
	return addr != "" && k.accept(field, AddrProblem(addr))
}

func (k *checker) management() {
	m := k.c.Management
	switch {
	case (m.Certificate == "") != (m.Key == ""):
		k.errorf("management", "needs both certificate and key, or neither")
	case m.Certificate != "" && k.c.TLS == nil:
		k.errorf("management.certificate", "needs tls: clients connect to the nodes and to the manager the same way")
	}
	if m.Listen != "" && !m.Disabled && k.address("management.listen", m.Listen) {
		if host, _, _ := net.SplitHostPort(m.Listen); m.Advertise == "" && allInterfaces(host) {
			k.errorf("management.advertise", "is missing: clients cannot connect to %q", m.Listen)
		}
	}
	k.advertised("management.advertise", m.Advertise)
	if k.advertised("management.external", m.External) && m.Disabled {
		k.errorf("management.external", "cannot be combined with disabled")
	}
	k.within("compaction.threshold", k.c.Compaction.Threshold, 1, 100)
	k.within("compaction.vbuckets_per_node", k.c.Compaction.PerNode, 1, math.MaxInt)
}

func (k *checker) control() {
	c := k.c.Control
	if c.Socket == "" && c.Listen == "" {
		k.errorf("control", "is missing: it needs a socket, or an address to listen on")
	}
	k.accept("control.socket", loopback.SocketProblem(k.c.Resolve(c.Socket)))
	if c.Listen == "" || k.address("control.listen", c.Listen) {
		k.access()
	}
}

// listener is a listening address in the configuration.
type listener struct {
	field, host string
	port        int
}

// address checks an address to listen on, also against those that were checked before.
func (k *checker) address(field, addr string) bool {
	host, service, err := net.SplitHostPort(addr)
	port, portErr := net.LookupPort("tcp", service) //nolint:noctx // as net.Listen reads it, without the network
	switch {
	case addr == "":
		k.errorf(field, "is missing")
	case err != nil:
		k.errorf(field, "%q must be host:port", addr)
	case portErr != nil:
		k.errorf(field, "%q: the port must be a number from 0 to 65535", addr)
	default:
		for _, other := range k.listeners {
			if port != 0 && port == other.port && (host == other.host || allInterfaces(host) || allInterfaces(other.host)) {
				k.errorf(field, "%d is also the port of %s", port, other.field)
			}
		}
		k.listeners = append(k.listeners, listener{field, host, port})
		return true
	}
	return false
}

// allInterfaces reports whether a listener on this host takes its port on all interfaces.
func allInterfaces(host string) bool { return host == "" || net.ParseIP(host).IsUnspecified() }
