package compat

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

// Programs store plans, reports and events as JSON, and read them with later versions. Nothing in
// them may get lost.
func TestReleasedJSONIsStillRead(t *testing.T) {
	t.Parallel()
	for name, into := range map[string]func() any{
		"Plan":           func() any { return &rebalance.Plan{} },
		"Report":         func() any { return &rebalance.Report{} },
		"Status":         func() any { return &rebalance.Status{} },
		"LoggedEvent":    func() any { return &rebalance.LoggedEvent{} },
		"FailoverReport": func() any { return &rebalance.FailoverReport{} },
		"JanitorReport":  func() any { return &rebalance.JanitorReport{} },
	} {
		text, err := os.ReadFile("testdata/json/" + name + ".json")
		require.NoError(t, err)
		for kept := json.NewDecoder(bytes.NewReader(text)); ; {
			var one json.RawMessage
			if err := kept.Decode(&one); errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				require.NoError(t, err, name)
			}
			value := into()
			require.NoError(t, json.Unmarshal(one, value), name)
			again, err := json.Marshal(value)
			require.NoError(t, err, name)
			var before, after any
			require.NoError(t, json.Unmarshal(one, &before))
			require.NoError(t, json.Unmarshal(again, &after))
			contains(t, name, after, before)
		}
	}
}

// contains checks that everything in one JSON value is also in another, which may have more keys.
func contains(t *testing.T, path string, all, part any) {
	t.Helper()
	switch part := part.(type) {
	case map[string]any:
		object, ok := all.(map[string]any)
		if assert.True(t, ok, "%s is no object any more", path) {
			for key, inner := range part {
				contains(t, path+"."+key, object[key], inner)
			}
		}
	case []any:
		list, ok := all.([]any)
		if assert.True(t, ok, "%s is no list any more", path) && assert.Len(t, list, len(part), path) {
			for i, inner := range part {
				contains(t, path+"[]", list[i], inner)
			}
		}
	default:
		assert.Equal(t, part, all, path)
	}
}
