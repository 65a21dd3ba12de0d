package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

// The module packaging tries the scripts in real shells, and the man page with a real formatter.

func TestCompletionOffersValidNextWords(t *testing.T) {
	long.Only(t)
	for line, want := range map[string]string{
		"fa":                          "failover",
		"he":                          "help",
		"help nodes r":                "remove retire",
		"help failover ":              "",
		"buckets ":                    "list create edit flush delete adopt ignore map acknowledge-loss",
		"buckets --j":                 "--json",
		"buckets create x --qu":       "--quota",
		"buckets create ":             "",
		"status --json --wa":          "--watch",
		"status --reason stop --wa":   "--watch",
		"status --config ":            anyFile,
		"status --config=":            anyFile,
		"store backup ":               anyFile,
		"store backup file ":          "",
		"completion ":                 "bash zsh fish",
		"demo --fault kill-l":         "kill-leader",
		"demo --fault=kill-l":         "--fault=kill-leader",
		"nonsense --and more of it  ": "",
	} {
		var out strings.Builder
		require.Equal(t, exitComplete, run(append([]string{completeName}, strings.Split(line, " ")...), streams{out: &out}))
		var words []string
		for offered := range strings.Lines(out.String()) {
			words = append(words, strings.Fields(offered)[0])
		}
		assert.Equal(t, want, strings.Join(words, " "), line)
	}
}
