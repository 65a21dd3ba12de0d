package config

import (
	"errors"
	"fmt"
	"math"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/goccy/go-yaml/token"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// maxFile bounds the size of the file, in bytes.
const maxFile = 1 << 20

// Load reads and checks a configuration. Mistakes are returned as [Errors]. The files of passwords and certificates are
// not read yet.
func Load(path string) (*Config, error) { return whole(readConfig(path, adviceManager)) }

// LoadControl is [Load] for commands, which only need to know where the manager is. Mistakes elsewhere in the file don't keep
// them from working.
func LoadControl(path string) (*Config, error) {
	c, wrong, err := readConfig(path, adviceClient)
	if c != nil {
		wrong = slices.DeleteFunc(wrong, func(e *Error) bool {
			return !strings.HasPrefix(e.Field+".", "control.") && !strings.HasPrefix(e.Field, "managers")
		})
	}
	return whole(c, wrong, err)
}

// Check is [Load] and [Config.CheckFiles] in one, so that all mistakes are reported together.
func Check(path string) (c *Config, warnings Errors, err error) {
	return withFiles(readConfig(path, adviceManager))
}

// Parse is [Load] for text that is in memory; path is for messages and relative paths. It also makes those checks of [Check] that need no files.
func Parse(path string, data []byte) (*Config, error) {
	c, wrong := parse(path, data)
	if len(wrong) == 0 {
		k := &checker{c: c}
		k.socketFolder()
		wrong = k.errors
	}
	return whole(c, wrong, nil)
}

// whole returns the configuration only if it has no mistakes. err is the error from reading the file.
func whole[F any](file *F, wrong Errors, err error) (*F, error) {
	if err == nil && len(wrong) > 0 {
		err = wrong.sorted()
	}
	if err != nil {
		return nil, err
	}
	return file, nil
}

// withFiles is like [whole], but also checks the files that the configuration refers to.
func withFiles[F any, P interface {
	*F
	CheckFiles() (warnings Errors, err error)
}](file P, wrong Errors, err error) (P, Errors, error) {
	var warnings Errors
	if err == nil && file != nil {
		var inFiles Errors
		var found error
		warnings, found = file.CheckFiles()
		if errors.As(found, &inFiles) {
			wrong = append(wrong, inFiles.without(wrong)...)
		}
	}
	file, err = whole((*F)(file), wrong, err)
	return file, warnings, err
}

func readConfig(path, advice string) (*Config, Errors, error) {
	data, err := textfile.Bytes(path, maxFile)
	if err != nil {
		return nil, nil, absent(err, advice)
	}
	c, wrong := parse(path, data)
	return c, wrong, nil
}

// parse returns as much of the configuration as it could read, or nil, and all mistakes.
func parse(path string, data []byte) (*Config, Errors) {
	c := &Config{Path: path, at: map[string]*token.Position{}}
	d := &decoder{file: path, at: c.at}
	if !d.read(data, c) {
		return nil, d.errors
	}
	values := &checker{c: c}
	values.check()
	c.mistaken = len(d.errors)+len(values.errors) > 0
	return c, append(d.errors, values.errors.without(d.errors)...)
}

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

// wrongf records a mistake at a field.
func (k *checker) wrongf(field, format string, args ...any) {
	k.errors = append(k.errors, k.c.mistake(field, fmt.Sprintf(format, args...)))
}

// doubtf records a warning.
func (k *checker) doubtf(field, format string, args ...any) {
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
		k.wrongf(field, "%d must be %d or more", n, low)
	} else {
		k.wrongf(field, "%d must be %d to %d", n, low, high)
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
	} else if c.Store == "" {
		k.wrongf("store", "is missing: the file for maps and epochs")
	}
	k.managers()
	k.toNodes()
	k.peers()
	if c.Connections < 0 || c.Connections > 64 {
		k.wrongf("connections", "%d must be 1 to 64", c.Connections)
	}
	k.within("limits.moves_per_node", c.Limits.MovesPerNode, 1, math.MaxInt)
	k.within("limits.backfills_per_node", c.Limits.BackfillsPerNode, 1, math.MaxInt)
	k.within("throttle.moves_per_node", c.Throttle.MovesPerNode, 1, math.MaxInt)
	least := settings.MinFrozen(slices.ContainsFunc(c.Nodes, func(n Node) bool { return n.Agent != "" }))
	if frozen := c.Limits.Frozen.Of(); frozen != 0 && frozen < least {
		k.wrongf("limits.frozen", "%v must be at least %v with these nodes", frozen, least)
	}
	if after := c.Retry.After.Of(); after != 0 && (after < 5*time.Second || after > time.Hour) {
		k.wrongf("retry.after", "%v must be 5s to 1h", after)
	}
	k.within("retry.max_attempts", c.Retry.MaxAttempts, 1, 3)
	k.autoFailover()
	if v := rebalance.Verification(c.Verify); v != rebalance.VerifyNothing && v != rebalance.VerifySeqnos && v != rebalance.VerifyData {
		k.wrongf("verify", "%q must be %s or %s", c.Verify, rebalance.VerifySeqnos, rebalance.VerifyData)
	}
	k.log()
}

// toNodes checks the settings for connections to nodes.
func (k *checker) toNodes() {
	c := k.c
	if c.TLS != nil && (c.TLS.Certificate == "") != (c.TLS.Key == "") {
		k.wrongf("tls", "needs both certificate and key, or neither")
	}
	for i, m := range c.Mechanisms {
		field := fmt.Sprintf("mechanisms[%d]", i)
		switch {
		case !slices.Contains(kv.DefaultMechanisms(), kv.Mechanism(m)):
			k.wrongf(field, "%q must be one of %v", m, kv.DefaultMechanisms())
		case slices.Contains(c.Mechanisms[:i], m):
			k.wrongf(field, "%q is listed twice", m)
		}
	}
	if c.Credentials != nil && c.TLS == nil && !c.AllowPlainAuth && slices.Equal(c.Mechanisms, []string{string(kv.Plain)}) {
		k.wrongf("mechanisms", "%s sends the password unencrypted: use tls, or set allow_plain_auth: true", kv.Plain)
	}
}

// peers checks how managers and agents reach each other.
func (k *checker) peers() {
	if p := k.c.PeerTLS; p != nil && (p.CA == "" || p.Certificate == "" || p.Key == "") {
		k.wrongf("peer_tls", "needs ca, certificate and key; %s makes them", advice.NoCertificates().Command)
	}
}

func (k *checker) log() {
	if f := k.c.Log.Format; f != "" && f != FormatText && f != FormatJSON {
		k.wrongf("log.format", "%q must be %s or %s", f, FormatText, FormatJSON)
	}
}

func (k *checker) nodes() {
	if len(k.c.Nodes) == 0 {
		k.wrongf("nodes", "must have at least one node")
	}
	names, addrs, agents, externals := map[string]int{}, map[string]int{}, map[string]int{}, map[string]int{}
	for i, n := range k.c.Nodes {
		field := fmt.Sprintf("nodes[%d]", i)
		k.once(names, "nodes", i, "name", "name", n.Name)
		k.within(field+".weight", n.Weight, 1, vbmap.MaxWeight)
		if why := AddrProblem(n.Addr); why != "" {
			k.wrongf(field+".addr", "%s", why)
		} else {
			k.once(addrs, "nodes", i, "addr", "address", n.Addr)
			if system := (rebalance.Node{Addr: n.Addr, SystemPort: n.SystemPort}).SystemAddr(); system != n.Addr {
				k.once(addrs, "nodes", i, "system_port", "address", system)
			}
		}
		k.within(field+".system_port", n.SystemPort, 0, math.MaxUint16)
		if k.told(field+".external", n.External) {
			k.once(externals, "nodes", i, "external", "external address", n.External)
		}
		if n.Agent == "" {
			continue
		}
		if why := AgentProblem(n.Agent); why != "" {
			k.wrongf(field+".agent", "%s", why)
		} else {
			k.once(agents, "nodes", i, "agent", "agent", n.Agent)
		}
	}
}

// once checks that a list entry has a value for a key, and that the value is unique in the list.
func (k *checker) once(seen map[string]int, list string, i int, key, what, value string) {
	field := fmt.Sprintf("%s[%d].%s", list, i, key)
	if value == "" {
		k.wrongf(field, "is missing")
	} else if first, twice := seen[value]; twice {
		k.wrongf(field, "%q is also the %s of %s[%d]", value, what, list, first)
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
		k.wrongf("credentials.user", "is missing")
	}
	places := 0
	for _, place := range []string{c.Password, c.PasswordFile, c.PasswordEnv} {
		if place != "" {
			places++
		}
	}
	if places != 1 {
		k.wrongf("credentials", "must have exactly one of password_file, password_env and password, has %d", places)
	}
}

func (k *checker) buckets() {
	names := map[string]int{}
	for i, b := range k.c.Buckets {
		field := fmt.Sprintf("buckets[%d]", i)
		k.once(names, "buckets", i, "name", "name", b.Name)
		bucket := rebalance.BucketConfig{VBuckets: b.VBuckets, Kind: b.Kind, Eviction: b.Eviction, Copy: b.Copy}
		if b.Replicas != nil {
			bucket.Replicas = *b.Replicas
		}
		for _, wrong := range settings.WrongBucketKeys(bucket) {
			if _, given := k.c.at[field+"."+wrong.Key]; given {
				k.wrongf(field+"."+wrong.Key, "%s must be %s", wrong.Value, wrong.Allowed)
			}
		}
	}
}

// told checks an address that is advertised to clients, and reports whether there is a valid one.
func (k *checker) told(field, addr string) bool {
	if addr == "" {
		return false
	}
	why := AddrProblem(addr)
	if why != "" {
		k.wrongf(field, "%s", why)
	}
	return why == ""
}

func (k *checker) management() {
	m := k.c.Management
	switch {
	case (m.Certificate == "") != (m.Key == ""):
		k.wrongf("management", "needs both certificate and key, or neither")
	case m.Certificate != "" && k.c.TLS == nil:
		k.wrongf("management.certificate", "needs tls: clients connect to the nodes and to the manager the same way")
	}
	if m.Listen != "" && !m.Disabled && k.address("management.listen", m.Listen) {
		if host, _, _ := net.SplitHostPort(m.Listen); m.Advertise == "" && everywhere(host) {
			k.wrongf("management.advertise", "is missing: clients cannot connect to %q", m.Listen)
		}
	}
	k.told("management.advertise", m.Advertise)
	if k.told("management.external", m.External) && m.Disabled {
		k.wrongf("management.external", "cannot be combined with disabled")
	}
	k.within("compaction.threshold", k.c.Compaction.Threshold, 1, 100)
	k.within("compaction.vbuckets_per_node", k.c.Compaction.PerNode, 1, math.MaxInt)
}

func (k *checker) control() {
	c := k.c.Control
	if c.Socket == "" && c.Listen == "" {
		k.wrongf("control", "is missing: it needs a socket, or an address to listen on")
	}
	if why := loopback.SocketProblem(k.c.Resolve(c.Socket)); why != "" {
		k.wrongf("control.socket", "%s", why)
	}
	if c.Listen == "" || k.address("control.listen", c.Listen) {
		k.access()
	}
}
