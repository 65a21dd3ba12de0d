package deploy

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

func TestOnlyANeighbouringReleaseMayBeInstalled(t *testing.T) {
	long.Only(t)
	fakePrograms(t, map[string]string{
		"shearpin": `[ "$OLD" != damaged ] || exit 126; echo "shearpin $OLD"`,
		"packed":   `echo "shearpin $NEW, commit 0123456789ab of 2027-01-05"`,
		"dpkg-deb": `case $1 in
			--field) echo shearpin ;;
			--extract) mkdir -p "$3/usr/bin"; cp "$(command -v packed)" "$3/usr/bin/shearpin"; esac`,
	})
	for releases, refused := range map[[2]string]bool{
		{"1.3", "1.4"}: false, {"1.4", "1.3"}: false, {"1.4", "1.4"}: false, {"1.9", "1.10"}: false, {"0.9", "1.0"}: false,
		{"1.2", "1.4"}: true, {"1.4", "1.2"}: true, {"0.9", "1.1"}: true, {"1.4", "2.4"}: true,
		{"devel", "1.4"}: true, {"1.4", "devel"}: true, {"damaged", "1.4"}: false,
	} {
		t.Chdir(t.TempDir())
		t.Setenv("OLD", releases[0])
		t.Setenv("NEW", releases[1])
		output, err := runShell(t, "root", `eval "$(machine_functions)"; records=records
			release=$(package_release < /dev/null); echo "$release" | require_neighbour`)
		assert.Equal(t, refused, err != nil, "%s: %s", releases, output)
		assert.Equal(t, refused, strings.Contains(output, "Install the releases in between"), "%s: %s", releases, output)
	}
}

func TestAReleaseThatRefusesTheConfigurationIsNotInstalled(t *testing.T) {
	long.Only(t)
	fakePrograms(t, map[string]string{
		"shearpin": `[ "$2" != --check ] || ! grep -q broken "$4"`,
		"older":    `! grep -E 'broken|new_key' "$4"`,
		"dpkg-deb": `case $1 in
			--field) echo shearpin ;;
			--extract) mkdir -p "$3/usr/bin"; cp "$(command -v older)" "$3/usr/bin/shearpin"; esac`,
		"systemd-run": "touch installed",
		"systemctl":   "",
	})
	for commands, refused := range map[string]bool{
		"echo old_key > agent.yaml; upgrade":           false,
		"echo new_key > agent.yaml; upgrade":           true,
		"echo new_key > cluster.yaml; upgrade":         true,
		"echo new_key > cluster.yaml; upgrade --force": false,
		"echo broken > cluster.yaml; upgrade":          false,
	} {
		t.Chdir(t.TempDir())
		output, err := runShell(t, "root", `eval "$(machine_functions)"; records=records; `+commands+" < /dev/null")
		require.Equal(t, refused, err != nil, "%s: %s", commands, output)
		assert.Equal(t, refused, strings.Contains(output, "new_key"), "%s: %s", commands, output)
		_, err = os.Stat("installed")
		assert.Equal(t, refused, err != nil, commands)
	}
}

func TestAnUpgradeSkipsNoMachineThatWasRolledBackByHand(t *testing.T) {
	long.Only(t)
	fakePrograms(t, map[string]string{
		"shearpin": "echo 1.3",
		"packed":   "echo 1.4",
		"dpkg-deb": `case $1 in
			--field) echo shearpin ;;
			--extract) mkdir -p "$3/usr/bin"; cp "$(command -v "$PACKED")" "$3/usr/bin/shearpin"; esac`,
	})
	work := Rolling{Package: "new.deb"}
	work.Marks = []string{work.mark("n1.done")}
	p := For(fourHosts(), "cluster").RollingPlan(work)
	p.Steps = slices.DeleteFunc(p.Steps, func(s Step) bool { return !strings.Contains(s.Name, "still has the package") })
	require.Len(t, p.Steps, 1)
	assert.Equal(t, "b", p.Steps[0].On)
	p.Steps[0].Command = locally(`(eval "$(machine_functions)"; records=records;`, p.Steps[0].Run+")")
	for packed, refused := range map[string]bool{"shearpin": false, "packed": true} {
		t.Chdir(t.TempDir())
		t.Setenv("PACKED", packed)
		output, err := runPlan(t, p)
		assert.Equal(t, refused, err != nil, output)
		assert.Equal(t, refused, strings.Contains(output, "shearpin machines restart --abandon"), output)
	}
}
