package layout

import (
	"crypto/tls"
	_ "embed"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

var (
	// replaceFunctions are the shell functions for replacing CAs or secrets, and authorityFunctions those that only CAs need.
	//go:embed replace.sh
	replaceFunctions string
	//go:embed authority.sh
	authorityFunctions string
)

// replaceScript starts a script with the common shell functions, followed by the given ones.
func replaceScript(functions string) *script {
	s := &script{}
	s.text.WriteString(Functions + "\n" + replaceFunctions + "\n" + functions + "\n")
	return s
}

// caScript starts the script for one step of a CA replacement. ended is the script's exit status if the replacement is already over.
func caScript(dir, ended string) *script {
	s := replaceScript(authorityFunctions)
	s.section("Check all machines before changing any.")
	s.step("replacement=" + Host{Name: private}.folder(dir) + "/" + replacement)
	s.step("under_way", ended)
	return s
}

// Without splits the hosts into those named in leftOut, which a script skips, and the rest.
func (c *Cluster) Without(leftOut []string) (out, rest []Host, err error) {
	for _, name := range leftOut {
		if !slices.Contains(names(c.Hosts), name) {
			return nil, nil, fmt.Errorf("cannot leave out %q: the hosts are %s", name, strings.Join(names(c.Hosts), ", "))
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

// TrustScript returns the script to run after [Cluster.Trust]. out and hosts come from [Cluster.Without].
func (c *Cluster) TrustScript(dir string, out, hosts []Host) string {
	s, managers := caScript(dir, "1"), c.managersAmong(hosts)
	leaveOut(s, out)
	if c.Managers > 1 {
		s.step(RequireUp("restarting another member of etcd would stop the managers for a few seconds, which --without NAME accepts", managers...))
	}
	for _, h := range hosts {
		s.step(IfUp(h, "check_cluster "+h.Address+" "+c.caFiles(h)))
	}
	// With expired certificates there may be no leading manager, and a restarted etcd member can't rejoin before the switch.
	working := !c.expired(dir)
	if working {
		s.step(ChooseManager(managers))
		s.step("require_nodes", strings.Join(names(c.Hosts), " "))
	}
	s.section("Trust the old and the new CAs.")
	for _, h := range hosts {
		s.step(IfUp(h, "trust_both "+h.Address+" "+c.caFiles(h)))
	}
	c.restartEtcd(s, out, managers, working)
	s.step(ReportSkipped)
	return s.text.String()
}

// expired reports whether a certificate that the machines use has expired.
func (c *Cluster) expired(dir string) bool {
	return slices.ContainsFunc(c.Hosts, func(h Host) bool {
		return slices.ContainsFunc(c.pairs(h), func(name string) bool {
			pair, err := tls.LoadX509KeyPair(filepath.Join(dir, h.Name, name+".pem"), filepath.Join(dir, h.Name, name+".key"))
			return err == nil && time.Now().After(pair.Leaf.NotAfter)
		})
	})
}

// SwitchScript returns the script to run after [Cluster.Switch].
func (c *Cluster) SwitchScript(dir string, out, hosts []Host) (string, error) {
	s := caScript(dir, "1")
	s.step("has_switched")
	leaveOut(s, out)
	s.step(RequireUp("it may lack the new CAs, and would then be locked out, which --without NAME accepts", hosts...))
	for _, h := range hosts {
		s.step("check_trust", h.Address, c.caFiles(h))
	}
	s.section("Replace the keys and certificates. Nothing has to be restarted.")
	for _, h := range hosts {
		s.step("switch_keys", h.folder(dir), h.Address, c.keyFiles(h))
	}
	var keys []string
	for _, h := range out {
		key, err := agentKey(filepath.Join(dir, private), h.Name)
		if err != nil {
			return "", err
		}
		keys = append(keys, key)
	}
	s.step("echo", strings.Join(keys, " "), ">", Host{Name: private}.folder(dir)+"/"+switched)
	s.step(ReportSkipped)
	return s.text.String(), nil
}

// DropScript returns the script of the last step. The folder keeps both CAs until that script has changed all machines.
func (c *Cluster) DropScript(dir string) (string, error) {
	if exists(dir, private, nextCAs) {
		return "", errors.New("the machines still use the old CAs: --replace-ca switch comes first")
	}
	s := caScript(dir, "0")
	s.step("has_switched")
	s.step(RequireUp("it would keep trusting the old CAs, or be locked out", c.Hosts...))
	for _, h := range c.Hosts {
		s.step("check_trust", h.Address, c.caFiles(h))
		s.step("check_keys", h.folder(dir), h.Address, c.keyFiles(h))
	}
	s.step(ChooseManager(c.managers()))
	s.step("require_nodes", strings.Join(names(c.Hosts), " "))
	if c.Managers > 1 {
		s.step("await_etcd", c.Hosts[0].Address)
	}
	s.section("Trust only the new CAs.")
	for _, h := range c.Hosts {
		s.step("trust_new", h.Address, c.caFiles(h))
	}
	c.restartEtcd(s, nil, c.managers(), true)
	s.section("End the connections that were opened with old certificates.")
	for _, h := range c.Hosts {
		s.step("await_agents; restart_outdated", h.Address, "shearpin-agent shearpin")
	}
	s.step("await_agents")
	s.section("Drop the old CAs from the folder.")
	for _, a := range c.authorities() {
		s.step(c.updateCopies(dir, `"$replacement/new"`, a.file))
	}
	s.step(`mv "$replacement" "$replacement.done"; rm -r "$replacement.done"`)
	return s.text.String(), nil
}

// leaveOut makes the script treat the hosts in out as down.
func leaveOut(s *script, out []Host) {
	for _, h := range out {
		s.step(fmt.Sprintf(`down="$down %s"`, h.Address))
	}
}

// restartEtcd restarts one member at a time. With careful, it first waits for all other members to be healthy, except those in out.
func (c *Cluster) restartEtcd(s *script, out, managers []Host, careful bool) {
	if c.Managers == 1 {
		return
	}
	urls := func(hosts ...Host) (all string) {
		for _, h := range c.managersAmong(hosts) {
			all += " " + Leaving{Address: h.Address}.peerURL()
		}
		return all
	}
	s.section("etcd only reads its CAs when it starts.")
	for _, h := range managers {
		restart := "restart_outdated " + h.Address + " shearpin-etcd"
		if careful {
			restart = "await_etcd " + h.Address + urls(h) + urls(out...) + "; " + restart
		}
		s.step(restart)
	}
	if careful {
		s.step("await_etcd", managers[0].Address+urls(out...))
	}
}

// updateCopies returns the line that replaces a file in every folder that has it. from is the source folder, already quoted for the shell.
func (c *Cluster) updateCopies(dir, from, name string) string {
	line := "for folder in"
	for _, path := range c.copies(dir, name) {
		line += " " + Host{Name: filepath.Base(filepath.Dir(path))}.folder(dir)
	}
	return fmt.Sprintf(`%s; do cp %s/%s "$folder"; done`, line, from, name)
}

func (c *Cluster) caFiles(h Host) string {
	if c.hasEtcd(h) {
		return "ca.pem etcd-ca.pem"
	}
	return "ca.pem"
}

func (c *Cluster) keyFiles(h Host) string {
	var files []string
	for _, name := range c.pairs(h) {
		files = append(files, name+".key", name+".pem")
	}
	return strings.Join(files, " ")
}
