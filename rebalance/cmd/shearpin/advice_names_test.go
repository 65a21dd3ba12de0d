package main

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
)

// valuesIn lets a shell split a command line, and returns what the grammar then reads as values.
func valuesIn(t *testing.T, line string) (values []any) {
	t.Helper()
	words, err := exec.Command(needs.Program(t, "sh"), "-c", `printf '%s\0' `+line).Output()
	require.NoError(t, err, line)
	parser, err := grammar(new(commandLine), streams{}, func(int) {})
	require.NoError(t, err)
	parsed, err := kong.Trace(parser, asFlags(strings.Split(strings.TrimSuffix(string(words), "\x00"), "\x00")[1:]))
	require.NoError(t, err, line)
	require.NoError(t, parsed.Error, line)
	for _, part := range parsed.Path {
		if part.Flag == nil && part.Positional == nil {
			continue
		}
		value := parsed.Value(part).Interface()
		if list, isList := value.([]string); isList {
			value = list[0]
		}
		values = append(values, value)
	}
	return values
}

func TestAdviceKeepsANameThatLooksLikeAFlag(t *testing.T) {
	long.Only(t)
	for _, name := range []string{"n0", "-x", "--allow-loss", "--help", "-it's -- odd", "a -- b"} {
		names := []string{name}
		for _, c := range []struct {
			way  advice.Advice
			want []any
		}{
			{advice.NodesDown(names), []any{name}},
			{advice.FailedOver(name), []any{name}},
			{advice.Saved(name), []any{name}},
			{advice.LeavingDown(names, names, names), []any{name, name, true}},
			{advice.StoreUnconfirmed(name, names), []any{name, name}},
			{advice.BucketTaken(name), []any{name, true}},
			{advice.Exchanged(map[string]string{name: "h:1"}), []any{name + "=h:1"}},
			{advice.NotMember(name, "h:1", "", "h:2", "", 0), []any{name + "=h:1", "h:2"}},
		} {
			assert.ElementsMatch(t, c.want, valuesIn(t, c.way.Command), c.way.Command)
		}
		assert.Subset(t, valuesIn(t, advice.GiveUpCopy(name, "n1", []string{"7"}).Command), []any{name, "NODE", true})
	}
	assert.Equal(t, "shearpin buckets adopt --standalone -- -x", advice.BucketTaken("-x").Command)
	assert.Equal(t, "shearpin buckets adopt x --standalone", advice.BucketTaken("x").Command)
}

func TestFlagsCanBeAddedToAnErrorThatEndsInAdvice(t *testing.T) {
	refusal := &cluster.AdoptIncompleteError{Bucket: "-x", Nodes: []string{"n1"}}
	text := advice.With(refusal.Error(), "--standalone", advice.Flag("--config", "-my.yaml"))
	_, line, _ := strings.Cut(text, "run ")
	assert.ElementsMatch(t, []any{"-x", "n1", true, "-my.yaml"}, valuesIn(t, line))
}
