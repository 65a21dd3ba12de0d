package deploy

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMissingOrTruncatedResponseIsAnError(t *testing.T) {
	for _, answer := range []string{"", `[{"name": "n0"`} {
		require.Error(t, CheckNodes([]byte(answer), []string{"n0"}, nil), answer)
	}
	for _, answer := range []string{"", `{"buckets": [`, `{"error": {"code": "not_leader"}}`} {
		_, err := HadBackups([]byte(answer))
		require.Error(t, err, answer)
	}
}
