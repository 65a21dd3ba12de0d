package deploy

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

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
