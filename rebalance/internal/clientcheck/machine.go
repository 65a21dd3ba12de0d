// Package clientcheck finds out whether a new client can connect to the cluster.
//
// The manager's own connections prove nothing about that. They stay open for weeks, and may use an
// engine's system port. So about twice a minute, this package opens a new connection to the client
// port of each engine, and to the management port, as an SDK would. It doesn't log in, and writes
// no document.
//
// The results go into the status, where a problem makes the cluster count as unhealthy, and can
// hold back permission for a reboot. They never cause or prevent a failover, a return or a
// rebalance.
package clientcheck

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

const (
	// interval is the usual time between two attempts on one port.
	interval = 30 * time.Second
	// shortInterval replaces the usual interval after a failed attempt, if the next result is
	// urgent:
	//
	//   - The port is reported as faulty, and the report should end soon after it recovers.
	//   - The port hasn't worked since this manager became the leader, so the previous leader may
	//     have been reporting a fault.
	//   - The port hasn't worked since its node came up. A rolling restart must learn of that
	//     before it goes on to the next node.
	shortInterval = 5 * time.Second
	// maxFailures is how many attempts to connect to a port must fail in a row before the port is
	// reported as faulty.
	maxFailures = 3
)

// Port is an address that clients connect to.
type Port struct {
	// Node names the cluster member that runs on the machine at Addr. It is empty for a management
	// port on a machine without a node.
	Node         string
	Addr         string
	IsManagement bool
	// IsOptional means that clients can work without the port, so a failure is only a warning.
	IsOptional bool
}

// result is the outcome of one attempt to connect. The zero value is a success without TLS.
type result struct {
	// failure classifies the error if the manager couldn't connect, and clients would have the same
	// trouble. Otherwise it is empty. The field reason says what happened.
	failure cluster.ProblemKind
	reason  string
	// isInconclusive means that the attempt has failed, but clients might succeed. For example, the
	// manager may lack a route or a CA that they have. An inconclusive result has a reason, but no
	// kind of failure.
	isInconclusive bool
	// first is the certificate of the port's chain that expires first.
	first certificate
}

type certificate struct {
	subject     string
	issued      time.Time
	expires     time.Time
	fingerprint string
}

// history is what is known about one port.
type history struct {
	last result
	// failures is the length of the current run of unsuccessful attempts. Definite failures and
	// inconclusive attempts aren't mixed: the count starts again when the outcome changes from one
	// to the other.
	failures int
	// hasWorked means that this manager has connected to the port successfully. It is false when
	// the manager becomes the leader, and is reset whenever the port's node comes back up.
	hasWorked bool
	// isUp means that the port's node is up. Otherwise the port isn't tried and nothing is reported
	// about it, because the node's state already says more.
	isUp bool
	// isRunning means that an attempt is under way. There is at most one for each port.
	isRunning bool
	// next is when the next attempt is due.
	next time.Time
}

// machine decides when each port is tried, and what the results mean.
type machine map[Port]*history

// due returns the ports to try now, and marks their attempts as running. The argument isUp has an
// entry for every current port, which says whether the port's node is up. The machine forgets any
// port that is missing from isUp.
func (m machine) due(isUp map[Port]bool, now time.Time) (ports []Port) {
	maps.DeleteFunc(m, func(port Port, _ *history) bool { _, exists := isUp[port]; return !exists })
	for port := range isUp {
		if m[port] == nil {
			m[port] = &history{}
		}
		h := m[port]
		hasReturned := isUp[port] && !h.isUp // try at once, because the restart may have cured a problem
		h.isUp, h.hasWorked = isUp[port], h.hasWorked && !hasReturned
		if hasReturned && h.failures < maxFailures { // the engine may have been dead already when those attempts failed
			h.failures = 0
		}
		if h.isUp && !h.isRunning && (hasReturned || !now.Before(h.next)) {
			h.isRunning = true
			ports = append(ports, port)
		}
	}
	return ports
}

// handleResult records the outcome of an attempt that [machine.due] has asked for.
func (m machine) handleResult(port Port, r result, now time.Time) {
	h := m[port]
	if h == nil {
		return // the node has been removed meanwhile
	}
	if port.IsOptional && r.failure != "" {
		r.failure, r.isInconclusive = "", true
	}
	if r.isInconclusive != h.last.isInconclusive {
		h.failures = 0
	}
	h.isRunning, h.last, h.next = false, r, now.Add(interval)
	if r.failure == "" && !r.isInconclusive {
		h.failures, h.hasWorked = 0, true
		return
	}
	h.failures++
	if r.failure != "" && (h.failures >= maxFailures || !h.hasWorked) {
		h.next = now.Add(shortInterval)
	}
}

// Report sums up the latest checks of all ports.
type Report struct {
	Problems []cluster.HealthProblem
	Warnings []cluster.NodeWarning
	// Expiries says when each port's certificate chain expires. The Key and CA fields of each
	// [cluster.CertificateExpiry] are empty.
	Expiries map[Port]cluster.CertificateExpiry
}

func (m machine) report(now time.Time) (r Report) {
	onEngines := map[string]bool{} // by fingerprint
	for _, port := range slices.SortedFunc(maps.Keys(m), comparePorts) {
		h := m[port]
		if !h.isUp {
			continue
		}
		first := h.last.first
		if !first.expires.IsZero() {
			if r.Expiries == nil {
				r.Expiries = map[Port]cluster.CertificateExpiry{}
			}
			r.Expiries[port] = cluster.CertificateExpiry{At: first.expires, Issued: first.issued, Fingerprint: first.fingerprint}
			onEngines[first.fingerprint] = onEngines[first.fingerprint] || !port.IsManagement
		}
		if h.failures >= maxFailures && h.last.failure != "" {
			r.Problems = append(r.Problems, port.problem(h.last))
			continue
		}
		if h.failures >= maxFailures {
			r.Warnings = append(r.Warnings, port.warning(cluster.WarningUnchecked,
				"the manager can't check whether new clients can connect to %s: %s", port.describe(), h.last.reason))
		}
		isRepeated := port.IsManagement && onEngines[first.fingerprint] // usually they share their CA
		if e, usesTLS := r.Expiries[port]; usesTLS && e.IsNear(now) && !isRepeated {
			w := port.warning(cluster.WarningCertificate,
				"on %s, %s. Clients that verify it can't connect after that time", port.describe(), first.describe(now))
			w.Fingerprint = first.fingerprint
			r.Warnings = append(r.Warnings, w)
		}
	}
	return r
}

// comparePorts puts the engines' ports before the management port.
func comparePorts(a, b Port) int {
	key := func(p Port) []string { return []string{strconv.FormatBool(p.IsManagement), p.Node, p.Addr} }
	return slices.Compare(key(a), key(b))
}

// describe returns a phrase that names the port in a message. For an engine's port it leaves out
// the address, so that nodes with the same problem get the same text, which can then be printed
// once.
func (p Port) describe() string {
	if p.IsManagement {
		return "the management port " + p.Addr
	}
	return "its client port"
}

func (p Port) problem(r result) cluster.HealthProblem {
	text := fmt.Sprintf("new clients can't connect to %s: %s", p.describe(), r.reason)
	problem := cluster.HealthProblem{Kind: r.failure, IsManagement: p.IsManagement, Text: text}
	if !p.IsManagement {
		problem.Text = p.Node + ": " + problem.Text
	} else if r.failure == cluster.ProblemConnection {
		problem.Kind = cluster.ProblemManagement
	}
	if p.Node != "" {
		problem.Nodes = []string{p.Node}
	}
	return problem
}

func (p Port) warning(kind cluster.WarningKind, format string, args ...any) cluster.NodeWarning {
	return cluster.NodeWarning{Node: p.Node, Kind: kind, Text: fmt.Sprintf(format, args...)}
}

func (c certificate) describe(now time.Time) string {
	verb := "expires"
	if now.After(c.expires) {
		verb = "expired"
	}
	return fmt.Sprintf("the certificate of %q %s at %s", c.subject, verb, c.expires.UTC().Format(time.RFC3339))
}
