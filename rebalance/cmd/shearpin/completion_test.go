package main

import (
	"io"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

// The module packaging tries the scripts in real shells, and the man page with a real formatter.

func TestWhatIsOfferedNext(t *testing.T) {
	long.Only(t)
	for line, want := range map[string]string{
		"fa":                          "failover",
		"he":                          "help",
		"help nodes r":                "remove retire",
		"help failover ":              "",
		"buckets ":                    "list create edit flush delete adopt map acknowledge-loss",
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

func TestTheManPageHasEveryCommandAndFlag(t *testing.T) {
	parser, err := grammar(&commandLine{}, streams{out: io.Discard, err: io.Discard}, func(int) {})
	require.NoError(t, err)
	page := manPage(parser.Model, build{})
	common, commands, _ := strings.Cut(page, ".SH COMMANDS")
	sections := strings.Split(commands, "\n.SS \"")[1:]
	require.Len(t, sections, len(parser.Model.Leaves(true)))
	for i, command := range parser.Model.Leaves(true) {
		assert.True(t, strings.HasPrefix(sections[i], roff(command.Path())), command.Path())
		if strings.Contains(sections[i], "[manager]") {
			sections[i] += common
		}
		for _, flag := range command.Flags {
			assert.Equal(t, !flag.Hidden, strings.Contains(sections[i], roff(flag.String())), "%s --%s", command.Path(), flag.Name)
		}
	}
	assert.Equal(t, `\&.a \e \-\- \(aq\[u2192]`, roff(`.a \ -- '→`))
}

func TestTheVersionTellsCommitAndDate(t *testing.T) {
	noted := []debug.BuildSetting{
		{Key: "vcs.revision", Value: "0123456789abcdef0123"}, {Key: "vcs.time", Value: "2026-03-04T05:06:07Z"}, {Key: "vcs.modified", Value: "true"},
	}
	for want, info := range map[string]*debug.BuildInfo{
		"shearpin v1.2.0+dirty, commit 0123456789ab of 2026-03-04, with changes": {Main: debug.Module{Version: "v1.2.0+dirty"}, Settings: noted},
		"shearpin v0.0.0-20260102030405-abcdef012345, commit abcdef012345 of 2026-01-02": {
			Main: debug.Module{Version: "v0.0.0-20260102030405-abcdef012345"},
		},
		"shearpin (devel), commit unknown: it is only recorded by go build in a git clone": {Main: debug.Module{Version: "(devel)"}},
	} {
		assert.Equal(t, want, buildOf(info).String())
	}
}
