package config

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// SuspectSetting describes a node setting that is almost certainly a mistake. "shearpin init"
// rejects such a setting for a new node. In an existing configuration it only causes a warning,
// because clusters may already be running with it.
type SuspectSetting struct{ Key, Why string }

// SuspectSettings returns the settings of n that are almost certainly mistakes. It compares n's
// address with those of the nodes that precede n in the configuration, to detect a mix of loopback
// and other addresses.
func SuspectSettings(n rebalance.Node, others []rebalance.Node) (suspects []SuspectSetting) {
	addf := func(key, format string, args ...any) {
		suspects = append(suspects, SuspectSetting{key, fmt.Sprintf(format, args...)})
	}
	if err := settings.CheckNodeTexts(rebalance.Node{}, n); err != nil {
		addf("name", "%v", err)
	}
	host, _, _ := net.SplitHostPort(n.Addr) // a malformed address is reported elsewhere
	if resemblesAddress(n.Group, host) {
		addf("group", "%q looks like an address, but is read as the name of a server group", n.Group)
	}
	if len(others) > 0 && !slices.ContainsFunc(others, func(o rebalance.Node) bool { return loopback.Is(o.Addr) == loopback.Is(n.Addr) }) {
		local, remote := n.Name, others[0].Name
		if !loopback.Is(n.Addr) {
			local, remote = remote, local
		}
		addf("addr", "%s has a loopback address, which other machines cannot reach, but %s does not", local, remote)
	}
	system := net.JoinHostPort(host, strconv.Itoa(n.SystemPort))
	if system == n.Addr {
		addf("system_port", "the system port %d is also the port for clients", n.SystemPort)
	}
	if n.Agent == system || n.Agent == n.Addr {
		addf("agent", "the agent and the engine cannot both listen on %s", n.Agent)
	}
	return suspects
}

// resemblesAddress reports whether the name of a node's server group looks like a network address.
// That is so if the name, ignoring any port, is an IP address or ends in the same domain as the
// node's host name.
func resemblesAddress(group, host string) bool {
	if name, _, err := net.SplitHostPort(group); err == nil {
		group = name
	}
	_, domain, _ := strings.Cut(host, ".")
	return net.ParseIP(group) != nil || (domain != "" && strings.HasSuffix(group, "."+domain))
}

// warnOfSuspectSettings records a warning for each [SuspectSetting] of each node. It also warns if
// a node's system_port clashes with an address that the manager listens on.
func (ck *checker) warnOfSuspectSettings() {
	all := ck.c.nodes()
	own, _, _ := net.SplitHostPort(ck.c.Management.Advertise)
	for i, n := range all {
		if AddrProblem(n.Addr) != "" {
			return // it is reported as an error, and would distort the comparisons
		}
		for _, suspect := range SuspectSettings(n, all[:i]) {
			warning := Errors{ck.c.validationError(fmt.Sprintf("nodes[%d].%s", i, suspect.Key), suspect.Why)}
			ck.warnings = append(ck.warnings, warning.without(ck.errors)...)
		}
		for _, listen := range []string{ck.c.Control.Listen, ck.c.Management.Listen} {
			if host, port, err := net.SplitHostPort(listen); err == nil && allInterfaces(host) {
				listen = net.JoinHostPort(own, port)
			}
			if n.SystemPort != 0 && n.SystemAddr() == listen {
				ck.warnf(fmt.Sprintf("nodes[%d].system_port", i), "the manager and the engine cannot both listen on %s", listen)
			}
		}
	}
}
