package deploy

import (
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// checkInstalled adds steps that stop the plan if one of the hosts that an earlier run has finished
// no longer has the package, as after a rollback by hand. The plan would skip that host, and yet
// report that all machines are done.
func (r *roller) checkInstalled(done []layout.Host) {
	for _, h := range done {
		r.require("Check that "+h.Name+" still has the package", on(h, "is_installed").reading(locally("cat", shellPath(r.Package))),
			"An earlier run has finished "+h.Name+". If it has got another package since, begin again. First run: "+
				layout.CommandLine("restart --abandon"))
	}
}

// checkNeighbours adds a step that stops the plan if the package's release is more than one apart
// from the release on any machine. The two would run together during the upgrade, and only
// neighbouring releases understand each other.
func (r *roller) checkNeighbours(hosts []layout.Host) {
	ask := on(hosts[0], "package_release").reading(locally("cat", shellPath(r.Package)))
	checks := layout.Texts(hosts, func(h layout.Host) string {
		return on(h, "require_neighbour").reading(locally(`echo "$release"`)).shell()
	})
	r.require("Check that the package skips no release", locally("release=$("+ask.shell()+");", strings.Join(checks, "; ")),
		"This run has changed no machine.")
}

// checkRelease adds a step that stops the plan if the release that is about to be installed can't
// read the cluster's store, as can happen in a downgrade. After such an installation, no manager
// could become leader.
func (r *roller) checkRelease(manager layout.Host) {
	if r.Force {
		r.Notes = append(r.Notes, "warning: if this release can't read the store, no manager will lead, and this command won't notice.")
		return
	}
	check := on(manager, "check_release").reading(locally("cat", shellPath(r.Package)))
	r.require("Check that the package's release can read the store", locally(r.wait("--idle")+";", check.shell()),
		"This run has changed no machine.")
}
