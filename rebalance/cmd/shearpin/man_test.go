package main

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestManPageListsEveryCommandAndFlag(t *testing.T) {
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
