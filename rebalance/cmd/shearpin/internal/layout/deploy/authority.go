package deploy

import (
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// caPlan returns a [Plan] with the opening steps for one phase of a CA replacement: "trust",
// "switch" or "drop". The plan reports the given hosts as skipped.
//
// If the replacement has already finished, the plan stops early, with the second argument as its
// exit status.
func (pl Planner) caPlan(step, ended string, out []layout.Host, note string) *Plan {
	p := &Plan{Notes: []string{note}, command: layout.CommandLine("replace-ca", step)}
	pl.claim(p, nil, nil)
	p.add("Check that the CAs are being replaced",
		locally("test -d", privatePath(pl.dir, layout.Replacement), `|| { say "The CAs have already been replaced."; exit`, ended+"; }"))
	for _, h := range out {
		p.add("Leave out "+h.Name, locally(`skipped="$skipped`, h.Address+`"`))
	}
	return p
}

// TrustPlan returns the plan for the first step of a CA replacement, after which the machines trust
// both the old and the new CAs. Call folder.Trust before running the plan.
//
// The first two arguments are the hosts to skip and the hosts to update, as returned by
// [layout.Cluster.Without]. The third is the result of authority.Expired: whether a certificate in
// use has expired.
func (pl Planner) TrustPlan(out, hosts []layout.Host, expired bool) *Plan {
	p := pl.caPlan("trust", "1", out, "Clients keep working.")
	managers, both := pl.ManagersAmong(hosts), privatePath(pl.dir, layout.BothCAs)
	if pl.Managers > 1 {
		p.requireUp("restarting another member of etcd would stop the managers for a few seconds; use --without NAME to accept this",
			managers...)
	}
	for _, h := range hosts {
		p.check("Check the CAs of "+h.Name, on(h, "require_node; check_cluster", pl.caFiles(h)).with(both), isUp(h))
	}
	// With expired certificates, the managers and etcd may not work. So skip the check of the node
	// list, which needs a leader. Also tell restartEtcd below not to wait for the etcd members,
	// because a restarted member can't rejoin until it has a new certificate.
	if !expired {
		p.chooseManager("true", managers)
		pl.requireNodes(p)
	}
	pl.begin(p)
	for _, h := range hosts {
		p.add("Make "+h.Name+" trust the old and the new CAs", pl.replaceCAs(h).with(both),
			isUp(h), Condition{on(h, "! same ca.pem").with(privatePath(pl.dir, layout.NewCAs)), "has not dropped the old ones"})
	}
	pl.restartEtcd(p, out, managers, !expired)
	pl.conclude(p)
	return p
}

// SwitchPlan returns the plan for the second step of a CA replacement, which installs new keys and
// certificates on the machines. The first two arguments are the hosts to skip and the hosts to
// update.
//
// Call folder.Switch first. It returns outKeys, the hashes of the skipped hosts' agent keys, which
// the plan saves in [layout.Switched].
func (pl Planner) SwitchPlan(out, hosts []layout.Host, outKeys []string) *Plan {
	p := pl.caPlan("switch", "1", out, "Nothing restarts. Clients that don't trust the new CA yet can't connect any more.")
	pl.requireTrust(p, "it may lack the new CAs, and would then be locked out; use --without NAME to accept this", hosts)
	pl.begin(p)
	for _, h := range hosts {
		p.add("Replace the keys and certificates of "+h.Name, withFiles(pl.dir, h, `replace ""`, pl.keyFiles(h)+"; await_engine"))
	}
	pl.conclude(p, "echo", strings.Join(outKeys, " "), ">", privatePath(pl.dir, layout.Switched)+";")
	return p
}

// DropPlan returns the plan for the last step of a CA replacement, which makes the machines stop
// trusting the old CAs. The operator's folder keeps both the old and the new CAs until all machines
// have been changed.
func (pl Planner) DropPlan() *Plan {
	p := pl.caPlan("drop", "0", nil, agentsRestart)
	pl.requireTrust(p, "it would keep trusting the old CAs, or be locked out", pl.Hosts)
	for _, h := range pl.Hosts {
		p.check("Check that "+h.Name+" uses its new keys", withFiles(pl.dir, h, "check_keys", pl.keyFiles(h)+"; await_engine"))
	}
	p.chooseManager("true", pl.ManagerHosts())
	pl.requireNodes(p)
	if pl.Managers > 1 {
		p.check("Check that all members of etcd work", onManager("await_etcd"))
	}
	pl.begin(p)
	for _, h := range pl.Hosts {
		p.add("Make "+h.Name+" trust only the new CAs",
			pl.replaceCAs(h, "shearpin-agent", "shearpin").with(privatePath(pl.dir, layout.NewCAs)))
	}
	pl.restartEtcd(p, nil, pl.ManagerHosts(), true)
	for _, h := range pl.Hosts {
		p.awaitAgents()
		p.add("End the connections that "+h.Name+" has opened with old certificates", on(h, "restart_outdated shearpin-agent shearpin"))
	}
	p.awaitAgents()
	p.add("Drop the old CAs from the folder", pl.updateCopies(layout.NewCAs))
	pl.conclude(p, "remove_atomically", privatePath(pl.dir, layout.Replacement)+";")
	return p
}

const agentsRestart = "Agents and managers restart, which delays durable writes for a few seconds each time. Engines keep running."

func (p *Plan) awaitAgents() { p.add("Wait for all agents", onManager(awaitAgents)) }

// requireTrust adds steps to p that check two things: the operator's folder has switched to the new
// CAs, and the given hosts are up and trust those CAs. The reason is shown to the operator if a
// host is down.
func (pl Planner) requireTrust(p *Plan, reason string, hosts []layout.Host) {
	p.require("Check that the folder has the new keys", locally("test ! -e", privatePath(pl.dir, layout.NextCAs)),
		"shearpin machines replace-ca switch comes first.")
	p.requireUp(reason, hosts...)
	for _, h := range hosts {
		p.check("Check that "+h.Name+" trusts the new CAs",
			on(h, "require_node; check_trust", pl.caFiles(h)).with(privatePath(pl.dir, layout.NewCAs)))
	}
}

// requireNodes adds a step that stops the plan if the running cluster has a node that the
// operator's folder doesn't know. That node would miss out on the new certificates or password, and
// be locked out of the cluster.
func (pl Planner) requireNodes(p *Plan) {
	p.require("Check that the folder has all nodes", locally("require_nodes", strings.Join(layout.Names(pl.Hosts), " ")),
		"The cluster is not ready. No machine has been changed.")
}

// replaceCAs returns the command that installs the CA files on a host. If that changes any file,
// the command flags the given systemd units for a restart, which a later step carries out. It also
// flags etcd if the host runs it, because etcd only reads its CAs at startup.
func (pl Planner) replaceCAs(h layout.Host, units ...string) Command {
	if pl.HasEtcd(h) {
		units = append(units, "shearpin-etcd")
	}
	return on(h, `replace "`+strings.Join(units, " ")+`"`, pl.caFiles(h))
}

// restartEtcd adds steps that restart etcd on the managers' hosts, one host at a time.
//
// If awaitOthers is true, the plan waits for the other etcd members to be healthy before each
// restart, and once more at the end. It never waits for the hosts listed in the parameter out.
func (pl Planner) restartEtcd(p *Plan, out, managers []layout.Host, awaitOthers bool) {
	if pl.Managers == 1 {
		return
	}
	await := append([]string{"await_etcd"}, layout.Texts(pl.ManagersAmong(out), peerURL)...)
	for _, h := range managers {
		if awaitOthers {
			p.add("Wait for the members of etcd other than "+h.Name, on(h, append(await, peerURL(h))...))
		}
		p.add("Restart etcd on "+h.Name, on(h, "restart_outdated shearpin-etcd"))
	}
	if awaitOthers {
		p.add("Wait for the members of etcd", on(managers[0], await...))
	}
}

// updateCopies returns a command that refreshes shared files, such as CA certificates, in each of
// the [layout.Cluster.Folders]. The new versions come from the given subdirectory of
// [layout.Private]. The command only overwrites existing files.
func (pl Planner) updateCopies(source string) Command {
	words := []string{"update_copies", privatePath(pl.dir, source)}
	for _, folder := range pl.Folders() {
		words = append(words, shellPath(pl.dir)+"/"+folder)
	}
	return locally(words...)
}

func (pl Planner) caFiles(h layout.Host) string {
	if pl.HasEtcd(h) {
		return "ca.pem etcd-ca.pem"
	}
	return "ca.pem"
}

func (pl Planner) keyFiles(h layout.Host) string {
	return strings.Join(layout.Texts(pl.KeyPairs(h), func(name string) string { return name + ".key " + name + ".pem" }), " ")
}
