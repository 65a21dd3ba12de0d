package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"
)

// manCommand prints the man page, which it generates from the same grammar as --help.
type manCommand struct{}

func (*manCommand) validate() error { return nil }

func (*manCommand) run(s streams) int {
	parser, err := grammar(&commandLine{}, s, func(int) {})
	if err == nil {
		_, err = io.WriteString(s.out, manPage(parser.Model, thisBuild()))
	}
	return finish(err, s)
}

// roff escapes text for a man page. Otherwise man would print typographic hyphens and quotes, which
// don't work when pasted into a shell.
func roff(text string) string {
	var b strings.Builder
	if strings.HasPrefix(text, ".") {
		b.WriteString(`\&`)
	}
	for _, r := range text {
		switch escape, special := roffEscapes[r]; {
		case special:
			b.WriteString(escape)
		case r > '~':
			fmt.Fprintf(&b, `\[u%04X]`, r)
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}

var roffEscapes = map[rune]string{'\\': `\e`, '-': `\-`, '\'': `\(aq`, '"': `\(dq`, '`': `\(ga`, '~': `\(ti`, '^': `\(ha`}

func manPage(app *kong.Application, from build) string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	item := func(term, text string) { line(".TP\n\\fB%s\\fR\n%s", roff(term), roff(text)) }
	flags := func(all []*kong.Flag) {
		for _, flag := range all {
			text := flag.Help
			if len(flag.Envs) > 0 && !strings.Contains(text, flag.Envs[0]) {
				text += " Also read from $" + flag.Envs[0] + "."
			}
			item(flag.String(), text)
		}
	}
	date := from.date
	if date.IsZero() {
		date = time.Now()
	}
	line(".TH SHEARPIN 1 %s Shearpin\n.nh\n.ad l", date.Format(time.DateOnly))
	line(".SH NAME\n%s \\- %s", app.Name, roff("manage a cluster of Couchbase-compatible KV nodes"))
	line(".SH SYNOPSIS\n.B %s\n.I command\n.RI [ flags ]\n.br\n.B %[1]s help\n.RI [ command ]", app.Name)
	line(".SH DESCRIPTION\n%s", roff(app.Help))
	flags(app.Flags)

	line(".SH FINDING THE MANAGER\nCommands that ask the manager have these flags too. Their synopsis says\n.IR [manager] .")
	commands := app.Leaves(true)
	stop := commands[slices.IndexFunc(commands, func(c *kong.Node) bool { return c.Name == "stop" })] // stop has only the common flags
	flags(stop.Flags)

	line(".SH COMMANDS")
	for _, command := range commands {
		synopsis := strings.TrimPrefix(command.FullPath(), app.Name+" ")
		for _, argument := range command.Positional {
			synopsis += " " + argument.ShortSummary()
		}
		shared := func(f *kong.Flag) bool {
			return slices.ContainsFunc(stop.Flags, func(s *kong.Flag) bool { return s.Name == f.Name })
		}
		own := slices.DeleteFunc(slices.Clone(command.Flags), func(f *kong.Flag) bool { return f.Hidden })
		if _, usesManager := command.Target.Addr().Interface().(interface{ setTyped(flags []string) }); usesManager {
			synopsis, own = synopsis+" [manager]", slices.DeleteFunc(own, shared)
		}
		line(".SS \"%s\"\n%s", roff(synopsis), roff(command.Help))
		for _, argument := range command.Positional {
			item(argument.ShortSummary(), argument.Help)
		}
		flags(own)
	}

	line(".SH EXIT STATUS")
	for status, meaning := range exitMeanings {
		item(fmt.Sprint(status), meaning)
	}
	line(".SH SEE ALSO\nThe manual, with the configuration and runbooks: the folder docs of the source, or\n.IR /usr/share/doc/shearpin .")
	return b.String()
}

var exitMeanings = [...]string{
	exitComplete:    "Done.",
	exitFailed:      "Failed, refused, interrupted or incomplete.",
	exitUsage:       "The command line or the configuration is wrong.",
	exitStopped:     "The rebalance was stopped on request.",
	exitUnreachable: "No manager answers or leads, or the leader stopped or was lost before it answered.",
}
