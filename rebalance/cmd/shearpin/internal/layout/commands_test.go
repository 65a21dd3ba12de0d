package layout

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAMachineThatIsDownIsSkippedOrStopsTheScript(t *testing.T) {
	run := func(lines ...string) (string, error) {
		const ssh = `ssh() { case "$*" in *"root@db1 "*) echo timeout; return 255; esac; }`
		said, err := exec.CommandContext(t.Context(), "sh", "-c", Functions+ssh+"\n"+strings.Join(lines, "\n")).CombinedOutput()
		return string(said), err
	}
	down, up := Host{Address: "db1"}, Host{Address: "db10"}

	said, err := run(IfUp(down, "echo first"), IfUp(up, "echo second"), IfUp(down, "echo third"), ReportSkipped)
	require.NoError(t, err)
	assert.Equal(t, "timeout\ndb1 is down, and was skipped.\nsecond\ndb1 is down, and was skipped.\n"+
		"Done, except on the machines that are down: db1. Run the script again when they are back.\n", said)

	said, err = run(RequireUp("it's needed", up), IfUp(up, "false"), "echo went on")
	require.Error(t, err)
	assert.Empty(t, said)

	said, err = run(RequireUp("it's needed", up, down), "echo went on")
	require.Error(t, err)
	assert.Equal(t, "timeout\ndb1 is down, and can't be skipped: it's needed. Start it and run the script again, or retire it.\n", said)
}
