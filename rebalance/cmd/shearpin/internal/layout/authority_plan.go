package layout

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Without splits the hosts into those named in leftOut, which a plan skips, and the rest.
func (c *Cluster) Without(leftOut []string) (out, rest []Host, err error) {
	for _, name := range leftOut {
		if !slices.Contains(Names(c.Hosts), name) {
			return nil, nil, fmt.Errorf("cannot leave out %q: the hosts are %s", name, strings.Join(Names(c.Hosts), ", "))
		}
	}
	rest = slices.DeleteFunc(slices.Clone(c.Hosts), func(h Host) bool { return slices.Contains(leftOut, h.Name) })
	if 2*len(c.managersAmong(rest)) <= len(c.managers()) {
		return nil, nil, errors.New("more than half of the managers' machines must take part")
	}
	return c.named(leftOut), rest, nil
}

func (c *Cluster) managersAmong(hosts []Host) []Host {
	return slices.DeleteFunc(slices.Clone(hosts), func(h Host) bool { return !c.manages(h) })
}

// caPlan begins the plan for one step of a CA replacement. ended is the exit status if the replacement is already over.
func (c *Cluster) caPlan(dir, step, ended string, out []Host, note string) *Plan {
	p := &Plan{Notes: []string{note}, command: commandLine("replace-ca", step)}
	c.claim(p, dir, nil, nil)
	p.add("Check that the CAs are being replaced", locally("test -d", privatePath(dir, replacement), `|| { say "The CAs have already been replaced."; exit`, ended+"; }"))
	for _, h := range out {
		p.add("Leave out "+h.Name, locally(`skipped="$skipped`, h.Address+`"`))
	}
	return p
}

// TrustPlan is the plan to run after [Cluster.Trust]. out and hosts come from [Cluster.Without], and expired from [Cluster.Expired].
func (c *Cluster) TrustPlan(dir string, out, hosts []Host, expired bool) *Plan {
	p := c.caPlan(dir, "trust", "1", out, "Clients keep working.")
	managers, both := c.managersAmong(hosts), privatePath(dir, bothCAs)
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
			isUp(h), Condition{on(h, "! same ca.pem").with(privatePath(dir, newCAs)), "has not dropped the old ones"})
	}
	c.restartEtcd(p, out, managers, !expired)
	c.conclude(p)
	return p
}

// SwitchPlan is the plan to run after [Cluster.Switch], which returns outKeys.
func (c *Cluster) SwitchPlan(dir string, out, hosts []Host, outKeys []string) *Plan {
	p := c.caPlan(dir, "switch", "1", out, "Nothing restarts. Clients that don't trust the new CA yet can't connect any more.")
	c.requireTrust(p, dir, "it may lack the new CAs, and would then be locked out, which --without NAME accepts", hosts)
	c.begin(p)
	for _, h := range hosts {
		p.add("Replace the keys and certificates of "+h.Name, withFiles(dir, h, `replace ""`, c.keyFiles(h)+"; await_engine"))
	}
	c.conclude(p, "echo", strings.Join(outKeys, " "), ">", privatePath(dir, switched)+";")
	return p
}

// DropPlan is the last step. The folder keeps both CAs until all machines have been changed.
func (c *Cluster) DropPlan(dir string) *Plan {
	p := c.caPlan(dir, "drop", "0", nil, agentsRestart)
	c.requireTrust(p, dir, "it would keep trusting the old CAs, or be locked out", c.Hosts)
	for _, h := range c.Hosts {
		p.check("Check that "+h.Name+" uses its new keys", withFiles(dir, h, "check_keys", c.keyFiles(h)+"; await_engine"))
	}
	p.chooseManager("true", c.managers())
	c.requireNodes(p)
	if c.Managers > 1 {
		p.check("Check that all members of etcd work", onManager("await_etcd"))
	}
	c.begin(p)
	for _, h := range c.Hosts {
		p.add("Make "+h.Name+" trust only the new CAs", c.replaceCAs(h, "shearpin-agent", "shearpin").with(privatePath(dir, newCAs)))
	}
	c.restartEtcd(p, nil, c.managers(), true)
	for _, h := range c.Hosts {
		p.awaitAgents()
		p.add("End the connections that "+h.Name+" has opened with old certificates", on(h, "restart_outdated shearpin-agent shearpin"))
	}
	p.awaitAgents()
	p.add("Drop the old CAs from the folder", c.updateCopies(dir, newCAs))
	c.conclude(p, "remove_atomically", privatePath(dir, replacement)+";")
	return p
}

const agentsRestart = "Agents and managers restart, which delays durable writes for a few seconds each time. Engines keep running."

func (p *Plan) awaitAgents() { p.add("Wait for all agents", onManager(awaitAgents)) }

// requireTrust stops the plan unless the folder has switched to the new CAs, and all these hosts are up and trust them.
func (c *Cluster) requireTrust(p *Plan, dir, reason string, hosts []Host) {
	p.require("Check that the folder has the new keys", locally("test ! -e", privatePath(dir, nextCAs)), "shearpin machines replace-ca switch comes first.")
	p.requireUp(reason, hosts...)
	for _, h := range hosts {
		p.check("Check that "+h.Name+" trusts the new CAs", on(h, "require_node; check_trust", c.caFiles(h)).with(privatePath(dir, newCAs)))
	}
}

// requireNodes stops the plan if the cluster has a node that the plan doesn't know, and would lock out.
func (c *Cluster) requireNodes(p *Plan) {
	p.check("Check that the folder has all nodes", onManager("require_nodes", strings.Join(Names(c.Hosts), " ")))
}

// replaceCAs installs the files with the CAs. It marks units for a restart, and also etcd, which only reads its CAs when it starts.
func (c *Cluster) replaceCAs(h Host, units ...string) Command {
	if c.hasEtcd(h) {
		units = append(units, "shearpin-etcd")
	}
	return on(h, `replace "`+strings.Join(units, " ")+`"`, c.caFiles(h))
}

// restartEtcd restarts one member at a time. With awaitOthers, it first waits for all other members to be healthy, except those in out.
func (c *Cluster) restartEtcd(p *Plan, out, managers []Host, awaitOthers bool) {
	if c.Managers == 1 {
		return
	}
	await := append([]string{"await_etcd"}, texts(c.managersAmong(out), Host.peerURL)...)
	for _, h := range managers {
		if awaitOthers {
			p.add("Wait for the members of etcd other than "+h.Name, on(h, append(await, h.peerURL())...))
		}
		p.add("Restart etcd on "+h.Name, on(h, "restart_outdated shearpin-etcd"))
	}
	if awaitOthers {
		p.add("Wait for the members of etcd", on(managers[0], await...))
	}
}

// updateCopies replaces the copies of the files in source, a part of the private folder, in [Cluster.folders].
func (c *Cluster) updateCopies(dir, source string) Command {
	words := []string{"update_copies", privatePath(dir, source)}
	for _, folder := range c.folders() {
		words = append(words, shellPath(dir)+"/"+folder)
	}
	return locally(words...)
}

func (c *Cluster) caFiles(h Host) string {
	if c.hasEtcd(h) {
		return "ca.pem etcd-ca.pem"
	}
	return "ca.pem"
}

func (c *Cluster) keyFiles(h Host) string {
	return strings.Join(texts(c.pairs(h), func(name string) string { return name + ".key " + name + ".pem" }), " ")
}
