package deploy

import (
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// caPlan begins the plan for one step of a CA replacement. ended is the exit status if the replacement is already over.
func (c Planner) caPlan(step, ended string, out []layout.Host, note string) *Plan {
	p := &Plan{Notes: []string{note}, command: layout.CommandLine("replace-ca", step)}
	c.claim(p, nil, nil)
	p.add("Check that the CAs are being replaced", locally("test -d", privatePath(c.dir, layout.Replacement), `|| { say "The CAs have already been replaced."; exit`, ended+"; }"))
	for _, h := range out {
		p.add("Leave out "+h.Name, locally(`skipped="$skipped`, h.Address+`"`))
	}
	return p
}

// TrustPlan is the plan to run after folder.Trust. out and hosts come from [layout.Cluster.Without], and expired from authority.Expired.
func (c Planner) TrustPlan(out, hosts []layout.Host, expired bool) *Plan {
	p := c.caPlan("trust", "1", out, "Clients keep working.")
	managers, both := c.ManagersAmong(hosts), privatePath(c.dir, layout.BothCAs)
	if c.Managers > 1 {
		p.requireUp("restarting another member of etcd would stop the managers for a few seconds, which --without NAME accepts", managers...)
	}
	for _, h := range hosts {
		p.check("Check the CAs of "+h.Name, on(h, "require_node; check_cluster", c.caFiles(h)).with(both), isUp(h))
	}
	// With expired certificates there may be no leading manager, and a restarted etcd member can't rejoin before the switch.
	if !expired {
		p.chooseManager("true", managers)
		c.requireNodes(p)
	}
	c.begin(p)
	for _, h := range hosts {
		p.add("Make "+h.Name+" trust the old and the new CAs", c.replaceCAs(h).with(both),
			isUp(h), Condition{on(h, "! same ca.pem").with(privatePath(c.dir, layout.NewCAs)), "has not dropped the old ones"})
	}
	c.restartEtcd(p, out, managers, !expired)
	c.conclude(p)
	return p
}

// SwitchPlan is the plan to run after folder.Switch, which returns outKeys.
func (c Planner) SwitchPlan(out, hosts []layout.Host, outKeys []string) *Plan {
	p := c.caPlan("switch", "1", out, "Nothing restarts. Clients that don't trust the new CA yet can't connect any more.")
	c.requireTrust(p, "it may lack the new CAs, and would then be locked out, which --without NAME accepts", hosts)
	c.begin(p)
	for _, h := range hosts {
		p.add("Replace the keys and certificates of "+h.Name, withFiles(c.dir, h, `replace ""`, c.keyFiles(h)+"; await_engine"))
	}
	c.conclude(p, "echo", strings.Join(outKeys, " "), ">", privatePath(c.dir, layout.Switched)+";")
	return p
}

// DropPlan is the last step. The folder keeps both CAs until all machines have been changed.
func (c Planner) DropPlan() *Plan {
	p := c.caPlan("drop", "0", nil, agentsRestart)
	c.requireTrust(p, "it would keep trusting the old CAs, or be locked out", c.Hosts)
	for _, h := range c.Hosts {
		p.check("Check that "+h.Name+" uses its new keys", withFiles(c.dir, h, "check_keys", c.keyFiles(h)+"; await_engine"))
	}
	p.chooseManager("true", c.ManagerHosts())
	c.requireNodes(p)
	if c.Managers > 1 {
		p.check("Check that all members of etcd work", onManager("await_etcd"))
	}
	c.begin(p)
	for _, h := range c.Hosts {
		p.add("Make "+h.Name+" trust only the new CAs", c.replaceCAs(h, "shearpin-agent", "shearpin").with(privatePath(c.dir, layout.NewCAs)))
	}
	c.restartEtcd(p, nil, c.ManagerHosts(), true)
	for _, h := range c.Hosts {
		p.awaitAgents()
		p.add("End the connections that "+h.Name+" has opened with old certificates", on(h, "restart_outdated shearpin-agent shearpin"))
	}
	p.awaitAgents()
	p.add("Drop the old CAs from the folder", c.updateCopies(layout.NewCAs))
	c.conclude(p, "remove_atomically", privatePath(c.dir, layout.Replacement)+";")
	return p
}

const agentsRestart = "Agents and managers restart, which delays durable writes for a few seconds each time. Engines keep running."

func (p *Plan) awaitAgents() { p.add("Wait for all agents", onManager(awaitAgents)) }

// requireTrust stops the plan unless the folder has switched to the new CAs, and all these hosts are up and trust them.
func (c Planner) requireTrust(p *Plan, reason string, hosts []layout.Host) {
	p.require("Check that the folder has the new keys", locally("test ! -e", privatePath(c.dir, layout.NextCAs)), "shearpin machines replace-ca switch comes first.")
	p.requireUp(reason, hosts...)
	for _, h := range hosts {
		p.check("Check that "+h.Name+" trusts the new CAs", on(h, "require_node; check_trust", c.caFiles(h)).with(privatePath(c.dir, layout.NewCAs)))
	}
}

// requireNodes stops the plan if the cluster has a node that the plan doesn't know, and would lock out.
func (c Planner) requireNodes(p *Plan) {
	p.require("Check that the folder has all nodes", locally("require_nodes", strings.Join(layout.Names(c.Hosts), " ")),
		"The cluster is not ready. No machine has been changed.")
}

// replaceCAs installs the files with the CAs. It marks units for a restart, and also etcd, which only reads its CAs when it starts.
func (c Planner) replaceCAs(h layout.Host, units ...string) Command {
	if c.HasEtcd(h) {
		units = append(units, "shearpin-etcd")
	}
	return on(h, `replace "`+strings.Join(units, " ")+`"`, c.caFiles(h))
}

// restartEtcd restarts one member at a time. With awaitOthers, it first waits for all other members to be healthy, except those in out.
func (c Planner) restartEtcd(p *Plan, out, managers []layout.Host, awaitOthers bool) {
	if c.Managers == 1 {
		return
	}
	await := append([]string{"await_etcd"}, layout.Texts(c.ManagersAmong(out), peerURL)...)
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

// updateCopies replaces the copies of the files in source, a part of the private folder, in [layout.Cluster.Folders].
func (c Planner) updateCopies(source string) Command {
	words := []string{"update_copies", privatePath(c.dir, source)}
	for _, folder := range c.Folders() {
		words = append(words, shellPath(c.dir)+"/"+folder)
	}
	return locally(words...)
}

func (c Planner) caFiles(h layout.Host) string {
	if c.HasEtcd(h) {
		return "ca.pem etcd-ca.pem"
	}
	return "ca.pem"
}

func (c Planner) keyFiles(h layout.Host) string {
	return strings.Join(layout.Texts(c.KeyPairs(h), func(name string) string { return name + ".key " + name + ".pem" }), " ")
}
