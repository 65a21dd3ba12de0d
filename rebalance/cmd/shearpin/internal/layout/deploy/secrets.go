package deploy

import (
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// SecretsPlan returns the plan that installs a new password and new tokens on the machines.
// Generate them first, by calling folder.NewSecrets.
func (pl Planner) SecretsPlan() *Plan {
	p, next := &Plan{
		Notes: []string{agentsRestart, "The old tokens stop working."}, command: layout.CommandLine("replace-secrets"),
	}, privatePath(pl.dir, layout.NextSecrets)
	pl.claim(p, nil, nil)
	p.add("Check that the secrets are being replaced",
		locally("test -d", next, `|| { say "The secrets have already been replaced."; exit 0; }`))
	p.requireUp("it would keep the old password, and be locked out", pl.Hosts...)
	for _, h := range pl.Hosts {
		p.check("Check the configuration of "+h.Name, on(h, "require_node; check_password"))
	}
	// Later steps send commands to the leader from one of the managers' machines, so pick one whose
	// token works. After an interrupted run, some machines may have the new token and others the
	// old one.
	p.chooseManager("shearpin wait --idle --timeout 1m > /dev/null", pl.ManagerHosts())
	pl.requireNodes(p)
	p.awaitAgents()
	pl.begin(p)
	for _, h := range pl.Hosts {
		p.add("Make "+h.Name+" accept both passwords",
			on(h, "same password || add_second_password; systemctl reload shearpin-agent; await_engine").with(next))
	}
	for _, h := range pl.Hosts {
		files := "password " + layout.ReadToken
		if pl.HasManager(h) {
			files = strings.Join(layout.Secrets, " ")
		}
		// Restart the agent and the manager, so that they load the new secrets and end any requests
		// that were authorised with the old tokens.
		p.add("Use the new password and tokens on "+h.Name,
			on(h, "use_secrets", files+"; restart_outdated shearpin-agent shearpin").with(next))
	}
	p.awaitAgents()
	for _, h := range pl.Hosts {
		p.add("Drop the old password on "+h.Name, on(h, "[ ! -e second.password ] || drop_second_password"))
	}
	p.add("Update the folder", pl.updateCopies(layout.NextSecrets))
	pl.conclude(p, "cp", next+"/*", privatePath(pl.dir, "")+"; remove_atomically", next+";")
	return p
}
