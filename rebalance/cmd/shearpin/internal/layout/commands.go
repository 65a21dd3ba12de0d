package layout

import (
	_ "embed"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// Functions has the shell functions with which every script begins.
//
// check and start unpack the files into a temporary folder on the machine, so that an interruption leaves no partial file. start keeps files that are newer on
// the machine, because the script may be repeated after the operator has changed a password there.
//
//go:embed functions.sh
var Functions string

// IfUp returns a line that runs a simple command, or says that it was skipped because the host is down. The script must end with [ReportSkipped].
func IfUp(h Host, command string) string { return "if_up " + h.Address + " " + command }

// ReportSkipped is the script line that lists the hosts that [IfUp] has skipped.
const ReportSkipped = "report_skipped"

// RequireUp returns a line that stops the script if one of the hosts is down. The reason says why skipping it would be unsafe.
func RequireUp(reason string, hosts ...Host) string {
	line := "require_up " + advice.Word(reason)
	for _, h := range hosts {
		line += " " + h.Address
	}
	return line
}

// Check returns the command that checks a host's prerequisites.
func (c *Cluster) Check(dir string, h Host) string {
	programs := "systemctl shearpin"
	if c.hasEtcd(h) {
		programs += " etcd"
	}
	return fmt.Sprintf("check %s %s %s", h.folder(dir), h.Address, programs)
}

// Start returns the command that copies the files of a host from a folder, and starts its services.
func (c *Cluster) Start(dir string, h Host) string {
	units := "shearpin-engine shearpin-agent"
	if c.hasEtcd(h) {
		units += " shearpin-etcd"
	}
	if c.manages(h) {
		units += " shearpin"
	}
	return fmt.Sprintf("start %s %s %s", h.folder(dir), h.Address, units)
}

// Renew returns the command that replaces the certificates of a host. Its services reload them automatically.
func (c *Cluster) Renew(dir string, h Host) string {
	return fmt.Sprintf("renew %s %s", h.folder(dir), h.Address)
}

func (h Host) folder(dir string) string {
	if !filepath.IsAbs(dir) { // so that the path can't be mistaken for an option
		dir = "./" + filepath.Clean(dir)
	}
	return advice.Word(dir) + "/" + h.Name
}

// ChooseManager returns the line that picks the machine for [OnManager].
func ChooseManager(managers []Host) string {
	line := "choose_manager"
	for _, h := range managers {
		line += " " + h.Address
	}
	return line
}

// OnManager returns a line that runs a shearpin command on a manager's machine.
func OnManager(command string) string { return "on_manager " + advice.Word(command) }

// ListNodes returns the line that updates the entries of some nodes in a manager's configuration, unless its machine is down.
func ListNodes(dir string, manager Host, nodes []string) string {
	return IfUp(manager, fmt.Sprintf("list_nodes %s %s %s", manager.folder(dir), manager.Address, strings.Join(nodes, " ")))
}

// Join returns the line that adds a new host to the cluster.
func (c *Cluster) Join(h Host) string {
	return "await_idle; " + OnManager(advice.NotMember(h.Name, h.at(enginePort), h.Group, h.at(agentPort), "", c.SystemPort).Command)
}

// Rebalance is the line that spreads the vbuckets over the nodes.
const Rebalance = "rebalance"

// Page returns the URL of the first manager's web page.
func (c *Cluster) Page() string { return "https://" + c.Hosts[0].at(controlPort) }
