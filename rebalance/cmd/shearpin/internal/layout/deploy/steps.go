package deploy

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// This file contains the commands and steps that several plans share.
//
// Host names and addresses are put into shell commands without quoting. That is safe because
// [layout.ParseHost] rejects any that contain special characters.

func locally(words ...string) Command { return on(layout.Host{}, words...) }

func onManager(words ...string) Command { return on(layout.Host{Address: anyManager}, words...) }

func on(h layout.Host, words ...string) Command {
	return Command{On: h.Address, Run: strings.TrimSpace(strings.Join(words, " "))}
}

// withFiles returns a [Command] that runs on a host, and sends along the files that were generated
// for that host in dir. The command finds them in $files.
func withFiles(dir string, h layout.Host, words ...string) Command {
	return on(h, words...).with(hostFolder(h, dir))
}

// withInherited returns a command for a host that is joining a running cluster. As with
// [withFiles], the command gets the host's files at $files. But the configuration files among them
// are first merged with those of a running machine, so that the host inherits the cluster's current
// settings.
func withInherited(h layout.Host, words ...string) Command {
	command := on(h, words...)
	command.Heir = h.Name
	return command
}

func (c Command) with(files string) Command {
	c.Files = files
	return c
}

func (c Command) reading(input ...Command) Command {
	c.Input = input
	return c
}

// shellPath quotes a path, and makes sure that it can't be mistaken for an option.
func shellPath(path string) string {
	if !filepath.IsAbs(path) {
		path = "./" + filepath.Clean(path)
	}
	return advice.Word(path)
}

func hostFolder(h layout.Host, dir string) string { return shellPath(dir) + "/" + h.Name }

// privatePath returns a path in the private folder, quoted for the shell.
func privatePath(dir, name string) string { return shellPath(dir) + "/" + layout.Private + "/" + name }

// isUp returns a condition that holds if h is up. If h is down, the step is skipped, and the
// operator is asked at the end to repeat the plan once h is back.
func isUp(h layout.Host) Condition { return Condition{locally("up_or_skipped", h.Address), "it is up"} }

func (p *Plan) add(name string, command Command, conditions ...Condition) {
	p.Steps = append(p.Steps, Step{Name: name, Command: command, If: conditions})
}

// require adds a step that prints the message failure if it fails.
func (p *Plan) require(name string, command Command, failure string, conditions ...Condition) {
	p.Steps = append(p.Steps, Step{Name: name, Command: command, Failure: failure, If: conditions})
}

// check adds a step that verifies that a machine is ready. Its failure message says that no machine
// has been changed, so it must come before any step that makes changes.
func (p *Plan) check(name string, command Command, conditions ...Condition) {
	p.require(name, command,
		strings.Replace(command.On, anyManager, "The cluster", 1)+" is not ready. No machine has been changed.", conditions...)
}

// requireUp adds steps that stop the plan if any of the hosts is down. The error message includes
// the given reason why the plan can't just skip such a host.
func (p *Plan) requireUp(reason string, hosts ...layout.Host) {
	for _, h := range hosts {
		p.require("Check that "+h.Name+" is up", locally("is_up", h.Address),
			fmt.Sprintf("%s is down, and can't be skipped: %s. Start it, or retire it.", h.Address, reason))
	}
}

// chooseManager adds a step that picks the machine on which later [onManager] commands run. The
// step tries the shell command test on each of the given hosts in turn, and picks the first host on
// which it succeeds.
func (p *Plan) chooseManager(test string, managers []layout.Host) {
	p.add("Find a manager", locally("choose_manager", advice.Word(test), strings.Join(layout.AddressesOf(managers), " ")))
}

// chooseDonor adds a step that picks a running machine from which new nodes and new managers copy
// their settings. In order of preference, that is the machine of a manager that stays, of a manager
// that is being retired, or of any other node.
func (pl Planner) chooseDonor(p *Plan, arriving []layout.Host) {
	if len(arriving) == 0 {
		return
	}
	var staying, leaving, others []string
	for _, h := range pl.Hosts {
		switch try := "try_donor " + h.Address + " 'test -e agent.key'"; {
		case slices.Contains(arriving, h):
		case pl.HasManager(h):
			staying = append(staying, try)
		default:
			others = append(others, try)
		}
	}
	if len(staying) == 0 && pl.Change != nil {
		for _, l := range pl.retiredManagers() {
			leaving = append(leaving, "try_donor "+l.Address+" 'has_key "+l.Key+"'")
		}
	}
	if all := slices.Concat(staying, leaving, others); len(all) > 0 {
		p.add("Find a machine to inherit the settings from", locally(strings.Join(all, "; ")))
	}
}

func (pl Planner) checkPackages(p *Plan, h layout.Host) {
	command := "require_package"
	if pl.HasEtcd(h) {
		command += "; require_etcd 3.6.5"
	}
	p.check(fmt.Sprintf("Check the packages on %s (%s)", h.Name, h.Address), on(h, command))
}

func (pl Planner) join(p *Plan, hosts []layout.Host) {
	for _, h := range hosts {
		add := advice.NotMember(h.Name, h.At(layout.EnginePort), h.Group, h.At(layout.AgentPort), "", pl.SystemPort)
		p.add("Add the node "+h.Name, onManager("shearpin wait --idle > /dev/null;", add.Command))
	}
}

// awaitAgents is a shell command that waits until the manager is idle, and the nodes and their
// agents are up. It doesn't wait for missing replicas, because those may only be rebuilt after
// later steps of the plan.
const awaitAgents = "shearpin wait --idle --up > /dev/null"

func (p *Plan) rebalance() { p.add("Rebalance", onManager(awaitAgents+"; shearpin rebalance")) }

// listNodes updates the entries of the given nodes in the managers' configurations.
func (pl Planner) listNodes(p *Plan, nodes []string) {
	for _, h := range pl.ManagerHosts() {
		p.add("Update the list of nodes on "+h.Name, withFiles(pl.dir, h, "list_nodes", strings.Join(nodes, " ")), isUp(h))
	}
}

// StartPlan returns a plan that sets up and starts the first list of hosts, and installs renewed
// certificates on the second. The new hosts either form a new cluster, or join an existing one as
// plain nodes, without managers.
func (pl Planner) StartPlan(added, renewed []layout.Host) *Plan {
	p := &Plan{command: layout.CommandLine("add", layout.Arguments(added)...)}
	if len(added) == 0 {
		p.command = layout.CommandLine("renew")
	}
	pl.claim(p, added, nil)
	send := withInherited
	if slices.Contains(added, pl.Hosts[0]) { // a new cluster
		send = func(h layout.Host, words ...string) Command { return withFiles(pl.dir, h, words...) }
	} else {
		pl.chooseDonor(p, added)
	}
	for _, h := range added {
		pl.checkPackages(p, h)
		command := `check_files; check_manager "$files"`
		if pl.HasEtcd(h) {
			command += "; check_member"
		}
		p.check("Check the configuration of "+h.Name, send(h, command))
	}
	if len(renewed) > 0 {
		p.Notes = append(p.Notes, "The services load their new certificates without a restart.")
		p.require("Check that the CAs are not being replaced", locally("test ! -d", privatePath(pl.dir, layout.Replacement)),
			"The CAs are being replaced, which renews all certificates: finish that instead.")
	}
	// When adding hosts to an existing cluster, require a manager's machine to be up. The new
	// machines alone couldn't detect that the operator's files are out of date.
	if len(added) > 0 && !slices.Contains(added, pl.Hosts[0]) {
		p.chooseManager("true", pl.ManagerHosts())
	}
	pl.begin(p)
	for _, h := range renewed {
		p.add("Replace the certificates of "+h.Name, withFiles(pl.dir, h, "renew_certificates"), isUp(h))
	}
	if len(added) > 0 {
		pl.start(p, added, send)
	}
	pl.conclude(p)
	return p
}

func (pl Planner) start(p *Plan, added []layout.Host, send func(layout.Host, ...string) Command) {
	for _, h := range added {
		units := "shearpin-engine shearpin-agent"
		if pl.HasEtcd(h) {
			units += " shearpin-etcd"
		}
		if pl.HasManager(h) {
			units += " shearpin"
		}
		p.add("Start "+h.Name, send(h, "install_files; start", units))
	}
	if slices.Contains(added, pl.Hosts[0]) {
		p.chooseManager("true", pl.ManagerHosts())
		p.add("Wait until the cluster works", onManager(advice.Started().Command))
		p.Notes = append(p.Notes, fmt.Sprintf("The page will be at https://%s, and its token is in %s.",
			pl.Hosts[0].At(layout.ControlPort), layout.Access(pl.dir, "admin.token")))
		return
	}
	pl.join(p, added)
	p.rebalance()
	pl.listNodes(p, layout.Names(added))
}
