package maxttl

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOldCopiesAreComparedByTheirEffectiveMaximumTTL(t *testing.T) {
	for name, c := range map[string]struct {
		id, was, is string
		bucket      int64
		lower       bool
	}{
		"raised":                         {"1a", "60", "90", 0, true},
		"lowered":                        {"1a", "90", "60", 0, false},
		"removed":                        {"1a", "60", "null", 0, true},
		"set":                            {"1a", "", "60", 0, false},
		"exempted from the bucket's":     {"1a", "", "0", 30, true},
		"replaced by the bucket's":       {"1a", "60", "null", 30, false},
		"default collection raised":      {"0", "60", "90", 0, true},
		"a new copy would be even lower": {"0", "60", "90", 30, false},
	} {
		manifest := fmt.Appendf(nil, `{"uid":"f","scopes":[{"collections":[{"uid":%q,"maxTTL":%s}]}]}`, c.id, c.is)
		limits, err := Parse(time.Duration(c.bucket)*time.Second, manifest)
		require.NoError(t, err)
		prefix := "vb_7:0x" + c.id
		assert.Equal(t, c.lower, limits.ExceedCopy(7, map[string]string{prefix + ":name": "x", prefix + ":maxTTL": c.was}), name)
		assert.False(t, limits.ExceedCopy(7, nil), "%s: the copy will get the collection's creation", name)
	}
}
