package layout

import (
	"crypto/rand"
	_ "embed"
	"errors"
	"path/filepath"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/atomicfile"
)

// nextSecrets has the new password and tokens, below the private folder, until their script has finished.
const nextSecrets = "secrets"

// secrets are the files with the engines' password and the tokens.
var secrets = []string{"password", "admin.token", readToken}

//go:embed secrets.sh
var secretsFunctions string

// ReplaceSecrets generates a new password and tokens, or reuses those of an unfinished earlier call, and returns the script that installs them.
func (c *Cluster) ReplaceSecrets(dir string) (string, error) {
	if Replacing(dir) {
		return "", errors.New("finish replacing the CAs first: with the key of an old CA, the new secrets could be intercepted")
	}
	next := filepath.Join(dir, private, nextSecrets)
	if err := errors.Join(c.CheckIntact(dir), atomicfile.MkdirAll(next, 0o700)); err != nil {
		return "", err
	}
	for _, name := range secrets {
		if err := writeNew(filepath.Join(next, name), []byte(rand.Text()+"\n"), shared); err != nil {
			return "", err
		}
	}
	kept := Host{Name: private}.folder(dir)
	s := replaceScript(secretsFunctions)
	each := func(title string, line func(Host) string) {
		s.section(title)
		for _, h := range c.Hosts {
			s.step(line(h))
		}
	}
	s.section("Check all machines before changing any.")
	s.step("secrets=" + kept + "/" + nextSecrets)
	s.step(`[ -d "$secrets" ] || { echo "The secrets have already been replaced." >&2; exit; }`)
	s.step(RequireUp("it would keep the old password, and be locked out", c.Hosts...))
	for _, h := range c.Hosts {
		s.step("check_password", h.Address)
	}
	s.step("choose_obeyed", strings.TrimPrefix(ChooseManager(c.managers()), "choose_manager "))
	s.step("require_nodes", strings.Join(names(c.Hosts), " "))
	s.step("await_agents")
	each("Let the engines accept both passwords.", func(h Host) string { return "accept_both " + h.Address })
	each("Use the new password and tokens.", func(h Host) string {
		if c.manages(h) {
			return "use_new " + h.Address + " " + strings.Join(secrets, " ")
		}
		return "use_new " + h.Address + " password " + readToken
	})
	s.step("await_agents")
	each("Drop the old password.", func(h Host) string { return "accept_new " + h.Address })
	s.section("Update the folder.")
	for _, name := range secrets {
		s.step(c.updateCopies(dir, `"$secrets"`, name))
	}
	s.step(`cp "$secrets"/*`, kept)
	s.step(`mv "$secrets" "$secrets.done"; rm -r "$secrets.done"`)
	return s.text.String(), nil
}
