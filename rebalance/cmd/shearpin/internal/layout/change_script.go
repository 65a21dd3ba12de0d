package layout

import (
	_ "embed"
	"fmt"
	"slices"
	"strings"
)

// changeFunctions are the shell functions that only [Cluster.ChangeScript] calls.
//
//go:embed change.sh
var changeFunctions string

// script is a shell script with one step per line. Each step is idempotent, and leaves a working cluster.
type script struct {
	text strings.Builder
	// title is the pending section heading. It is written with the next step, so that empty sections are omitted.
	title string
}

func (s *script) section(title string) { s.title = "# " + title + "\n" }

func (s *script) step(words ...string) {
	s.text.WriteString(s.title + strings.TrimSpace(strings.Join(words, " ")) + "\n")
	s.title = ""
}

// ChangeScript returns the script that makes the machines match the description, after [Cluster.Alter].
func (c *Cluster) ChangeScript(dir string) string {
	change, s := c.Change, &script{}
	s.text.WriteString(Functions + "\n" + changeFunctions + "\n")
	kept := Host{Name: private}.folder(dir)
	arriving := c.named(slices.Concat(change.Joining, change.Promoted))
	c.checks(s, dir, arriving)
	c.makeWay(s, dir)

	s.section("Start the new nodes.")
	for _, h := range arriving {
		s.step("start", h.folder(dir), h.Address, "shearpin-engine shearpin-agent")
	}
	if len(c.stayingManagers()) == 0 {
		s.section("Move the only manager. This is one step, because no manager runs in between.")
		var take []string
		for _, l := range slices.Backward(change.Leaving) { // the latest one has the newest store
			if l.Manager {
				take = append(take, "if_retired", l.Address, l.Key, "take_store", l.Address, l.Name+";")
			}
		}
		s.step(append(take, "start_only_manager")...)
	}
	s.section("Add the new nodes, and take the old ones out.")
	for _, h := range c.named(change.Joining) {
		s.step(c.Join(h))
	}
	if old := c.withoutSuccessor(); len(old) > 0 {
		s.step("retire_nodes", leavingNames(old))
	}
	if c.Managers > 1 {
		c.changeEtcd(s, dir)
	}
	s.section("Stop the old machines.")
	for _, l := range c.withoutSuccessor() {
		s.step("if_retired", l.Address, l.Key, "clear_machine", l.Address)
	}
	c.changeManagers(s, dir)

	s.section("Spread the vbuckets.")
	s.step(Rebalance)
	if change.changesManagers() {
		s.step("await_managers")
	}
	s.step("echo", change.ID, ">", kept+"/"+finished)
	s.step(ReportSkipped)
	return s.text.String()
}

func (c *Cluster) checks(s *script, dir string, arriving []Host) {
	s.section("Check all machines before changing any.")
	s.step("change=" + c.Change.ID)
	s.step("require_latest", Host{Name: private}.folder(dir)+"/"+description)
	staying := c.stayingManagers()
	if len(staying) == 0 {
		staying = c.managers()
	}
	if c.Change.changesManagers() {
		s.step(RequireUp("the managers are about to change", staying...))
	}
	s.step(ChooseManager(staying))
	for _, h := range arriving {
		var keys []string // of the retired hosts that may still be installed on this machine
		for _, l := range c.Change.Leaving {
			if slices.Contains(names(c.successors(l)), h.Name) {
				keys = append(keys, l.Key)
			}
		}
		s.step("retired_keys="+strings.Join(keys, ",")+";", c.Check(dir, h))
	}
	for _, h := range c.managers() {
		s.step(IfUp(h, "require_release "+h.Address))
	}
}

// makeWay removes the retired hosts whose name or address is reused. The steps are skipped once the successor has its files, or they would remove it.
func (c *Cluster) makeWay(s *script, dir string) {
	s.section("Take out the machines whose names or addresses are reused.")
	var later []string
	for _, l := range c.Change.Leaving {
		done, addresses := "", []string{l.Address}
		for _, h := range c.successors(l) {
			done += fmt.Sprintf("has_files %s %s || ", h.folder(dir), h.Address)
			addresses = append(addresses, h.Address) // the old machine may have been given the new address
		}
		if done == "" {
			continue
		}
		s.step(fmt.Sprintf(`%sold="$old %s"`, done, l.Name))
		if l.Manager {
			later = append(later, done+"remove_members "+l.peerURL())
		}
		for _, address := range slices.Compact(addresses) {
			later = append(later, fmt.Sprintf("if_retired %s %s clear_machine %[1]s", address, l.Key))
		}
	}
	if len(later) > 0 { // nodes that are down have to be failed over together
		s.step(`[ -z "$old" ] || retire_nodes $old`, leavingNames(c.withoutSuccessor()))
	}
	for _, step := range later {
		s.step(step)
	}
}

// changeEtcd removes dead members before it adds new ones, and working members afterwards, to keep as many members working as possible.
func (c *Cluster) changeEtcd(s *script, dir string) {
	if c.Change.IntoEtcd {
		s.section("Start etcd, and move the store into it. Until then, etcd is unused, and each attempt starts with an empty one.")
		for _, h := range c.managers() {
			s.step("uses_etcd || clear_etcd", h.folder(dir), h.Address)
		}
		for _, h := range c.managers() {
			s.step("uses_etcd || enable", h.Address, "shearpin-etcd")
		}
		s.step("uses_etcd || move_store", c.Hosts[0].folder(dir))
	}
	var old []string
	for _, l := range c.withoutSuccessor() {
		if l.Manager {
			old = append(old, l.peerURL())
		}
	}
	s.section("Change the members of etcd.")
	if len(old) > 0 {
		s.step("remove_members --down", strings.Join(old, " "))
	}
	for _, h := range c.named(c.Change.Promoted) {
		s.step("add_learner", h.Address)
		s.step("enable", h.Address, "shearpin-etcd")
		s.step("promote_learner", h.Address)
	}
	if len(old) > 0 {
		s.step("remove_members", strings.Join(old, " "))
	}
}

func (c *Cluster) changeManagers(s *script, dir string) {
	s.section("Tell the managers.")
	if !c.Change.changesManagers() {
		for _, h := range c.managers() {
			s.step(ListNodes(dir, h, c.Change.nodes()))
		}
		return
	}
	for _, h := range c.managers() {
		s.step("list_managers", h.folder(dir), h.Address, strings.Join(c.Change.nodes(), " "))
	}
	for _, h := range slices.Concat(c.named(c.Change.Promoted), c.stayingManagers()) { // new ones first, so that one can take over
		s.step("restart_manager", h.Address)
	}
}

// named returns the hosts with these names, each once.
func (c *Cluster) named(wanted []string) (hosts []Host) {
	for i, name := range wanted {
		if at := slices.Index(names(c.Hosts), name); at >= 0 && !slices.Contains(wanted[:i], name) {
			hosts = append(hosts, c.Hosts[at])
		}
	}
	return hosts
}

func (c *Cluster) withoutSuccessor() []Leaving {
	return slices.DeleteFunc(slices.Clone(c.Change.Leaving), func(l Leaving) bool { return len(c.successors(l)) > 0 })
}

func leavingNames(leaving []Leaving) string {
	var all []string
	for _, l := range leaving {
		all = append(all, l.Name)
	}
	return strings.Join(all, " ")
}

// peerURL is quoted, because of the brackets of an IPv6 address.
func (l Leaving) peerURL() string { return `'https://` + Host{Address: l.Address}.at(peerPort) + `'` }
