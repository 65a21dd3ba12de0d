package collect

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyAgentFailureMarksLogsIncomplete(t *testing.T) {
	var all strings.Builder
	err := EngineLogs(t.Context(), []string{"n0", "n1", "n2"},
		func(_ context.Context, node string, _ int) (text, absent string, err error) {
			switch node {
			case "n0":
				return "", "", errors.New("no answer")
			case "n1":
				return "", "too old", nil
			}
			return "started\n", "", nil
		}, &all)
	require.EqualError(t, err, "node n0: no answer")
	assert.Equal(t, "==> n0 <==\nno log: no answer\n\n==> n1 <==\nno log: too old\n\n==> n2 <==\nstarted\n\n", all.String())
}
