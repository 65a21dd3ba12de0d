package layout

import (
	"crypto/rand"
	"errors"
	"path/filepath"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// nextSecrets has the new password and tokens, below the private folder, until their script has finished.
const nextSecrets = "secrets"

// secrets are the files with the engines' password and the tokens.
var secrets = []string{"password", "admin.token", readToken}

// NewSecrets generates a new password and tokens, or keeps those of an unfinished earlier call.
func (c *Cluster) NewSecrets(dir string) error {
	next := filepath.Join(dir, private, nextSecrets)
	if err := errors.Join(c.CheckIntact(dir), atomicfile.MkdirAll(next, 0o700)); err != nil {
		return err
	}
	for _, name := range secrets {
		if err := writeNew(filepath.Join(next, name), []byte(rand.Text()+"\n"), shared); err != nil {
			return err
		}
	}
	return WriteAccess(dir)
}

// SecretsPlan installs the secrets from [Cluster.NewSecrets].
func (c *Cluster) SecretsPlan(dir string) *Plan {
	p, next := &Plan{Notes: []string{agentsRestart, "The old tokens stop working."}, command: commandLine("replace-secrets")}, privatePath(dir, nextSecrets)
	c.claim(p, dir, nil, nil)
	p.add("Check that the secrets are being replaced", locally("test -d", next, `|| { say "The secrets have already been replaced."; exit 0; }`))
	p.requireUp("it would keep the old password, and be locked out", c.Hosts...)
	for _, h := range c.Hosts {
		p.check("Check the configuration of "+h.Name, on(h, "require_node; check_password"))
	}
	p.chooseManager("shearpin wait --idle --timeout 1m > /dev/null", c.managers()) // after an interruption, only some machines have the leader's token
	c.requireNodes(p)
	p.awaitAgents()
	c.begin(p)
	for _, h := range c.Hosts {
		p.add("Make "+h.Name+" accept both passwords", on(h, "same password || add_second_password; systemctl reload shearpin-agent; await_engine").with(next))
	}
	for _, h := range c.Hosts {
		files := "password " + readToken
		if c.manages(h) {
			files = strings.Join(secrets, " ")
		}
		// The restart also ends requests that were made with the old tokens.
		p.add("Use the new password and tokens on "+h.Name, on(h, "use_secrets", files+"; restart_outdated shearpin-agent shearpin").with(next))
	}
	p.awaitAgents()
	for _, h := range c.Hosts {
		p.add("Drop the old password on "+h.Name, on(h, "[ ! -e second.password ] || drop_second_password"))
	}
	p.add("Update the folder", c.updateCopies(dir, nextSecrets))
	c.conclude(p, "cp", next+"/*", privatePath(dir, "")+"; remove_atomically", next+";")
	return p
}
