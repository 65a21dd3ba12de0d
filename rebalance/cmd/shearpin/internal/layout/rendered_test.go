package layout

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestNoConfigurationIsWrittenThatWouldBeRefused(t *testing.T) {
	dir, c := t.TempDir(), New(1, "embedded", "orders")
	_, err := c.Add([]Host{{Name: "n0", Address: "10.0.0.1"}})
	require.NoError(t, err)
	c.SystemPort = agentPort // as after an edit of cluster.json
	require.ErrorContains(t, c.Write(dir, false), "n0/agent.yaml")
	assert.NoFileExists(t, dir+"/n0/agent.yaml")
}
