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

// The client is generated anew each time, so that it is what a user would get from openapi.json.
func TestAGeneratedClientWorks(t *testing.T) {
	s := newSite(t, "shop")
	run := func(args ...string) string {
		said, err := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()
		require.NoError(t, err, "%s", said)
		return string(said)
	}
	generated, user := filepath.Join(s.dir, "client.go"), filepath.Join(s.dir, "main.go")
	run("tool", "oapi-codegen", "-generate", "types,client", "-package", "main", "-o", generated, "../../rebalance/client/openapi.json")
	text, err := os.ReadFile("testdata/generated_client.go")
	require.NoError(t, err)
	s.write("main.go", string(text))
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
`, run("run", user, generated, "http://"+s.addr, adminToken, s.nodes[3].Addr()))
}
