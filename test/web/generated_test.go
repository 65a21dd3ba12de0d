package web

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	_ "github.com/oapi-codegen/runtime" // the generated client needs it
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The client is generated again each time, so that it is what a user would get from openapi.json.
func TestAGeneratedClientWorks(t *testing.T) {
	m := newTestManager(t, "shop")
	run := func(args ...string) string {
		output, err := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()
		require.NoError(t, err, "%s", output)
		return string(output)
	}
	generated, user := filepath.Join(m.dir, "client.go"), filepath.Join(m.dir, "main.go")
	run("tool", "oapi-codegen", "-generate", "types,client", "-package", "main", "-o", generated, "../../rebalance/client/openapi.json")
	text, err := os.ReadFile("testdata/generated_client.go")
	require.NoError(t, err)
	m.write("main.go", string(text))
	assert.Equal(t, `status 200
addNode 201
setThrottle 200
rebalance 201
pause 200
resume 200
stop 200
cancelRetry 200
janitor 200
reload 200
endMaintenance 200
`, run("run", user, generated, "http://"+m.addr, adminToken, m.nodes[3].Addr()))
}
