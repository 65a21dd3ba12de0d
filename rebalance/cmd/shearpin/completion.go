package main

import (
	"context"
	"embed"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/alecthomas/kong"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
)

// The shell completion scripts don't hard-code any commands. Each time the user presses Tab, they
// call this program, which knows the commands and flags, and can ask the manager for the names of
// nodes and buckets.

//go:embed shells
var shells embed.FS

// completionCommand prints the script for a shell.
type completionCommand struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"bash, zsh or fish."`
}

func (*completionCommand) validate() error { return nil }

func (c *completionCommand) run(s streams) int {
	script, err := shells.ReadFile("shells/shearpin." + c.Shell)
	if err == nil {
		_, err = s.out.Write(script)
	}
	return finish(err, s)
}

const (
	// completeName is the command that the completion scripts call, with the words up to the cursor
	// as arguments. Each line of its output consists of a word, a tab and a description.
	completeName = "__complete"
	// anyFile is printed instead of suggestions if the shell should complete file names.
	anyFile = ":files"
	// namesTimeout is how long a completion waits for the manager.
	namesTimeout = time.Second
)

// suggestion is a word that may come next.
type suggestion struct{ word, about string }

// complete prints the completions for the last word.
func complete(words []string, s streams) int {
	parser, err := grammar(&commandLine{}, streams{out: io.Discard, err: io.Discard}, func(int) {})
	if err != nil {
		return fail(err, exitFailed, s)
	}
	if len(words) == 0 {
		words = []string{""}
	}
	line := partialLine{command: parser.Model.Node, values: map[string]string{}}
	for _, word := range words[:len(words)-1] {
		line.take(word)
	}
	last := words[len(words)-1]
	all, files := line.next(last)
	if files {
		fmt.Fprintln(s.out, anyFile)
	}
	for _, next := range all {
		if strings.HasPrefix(next.word, last) && !strings.ContainsFunc(next.word, unicode.IsControl) {
			about, _, _ := strings.Cut(next.about, ". ")
			fmt.Fprintf(s.out, "%s\t%s\n", next.word, strings.TrimSuffix(about, "."))
		}
	}
	return exitComplete
}

// partialLine is a command line that is being typed.
type partialLine struct {
	command *kong.Node
	// arguments is the number of positional arguments typed so far. If the last word was a flag
	// that still needs its value, open is that flag.
	arguments int
	open      *kong.Flag
	values    map[string]string
	// help is true if the line begins with the word "help", in which case only command names are
	// suggested.
	help bool
}

func (l *partialLine) take(word string) {
	name, value, joined := strings.Cut(word, "=")
	child := slices.IndexFunc(l.command.Children, func(c *kong.Node) bool { return c.Name == word })
	switch flag := l.flag(name); {
	case l.open != nil:
		l.values[l.open.Name], l.open = word, nil
	case flag != nil && !joined && !flag.IsBool():
		l.open = flag
	case flag != nil:
		l.values[flag.Name] = value
	case child >= 0:
		l.command = l.command.Children[child]
	case word == "help" && l.command.Parent == nil:
		l.help = true
	default:
		l.arguments++
	}
}

// flags returns the flags to suggest: those of the command typed so far and of its default
// subcommand, except hidden ones.
func (l *partialLine) flags() []*kong.Flag {
	flags := slices.Concat(l.command.AllFlags(true)...)
	if l.command.DefaultCmd != nil {
		flags = append(flags, l.command.DefaultCmd.Flags...)
	}
	return slices.DeleteFunc(flags, func(f *kong.Flag) bool { return f.Hidden })
}

func (l *partialLine) flag(word string) *kong.Flag {
	for _, flag := range l.flags() {
		if word == "--"+flag.Name {
			return flag
		}
	}
	return nil
}

// next returns the completions for the word being typed. The second result is true if the shell
// should offer file names instead.
func (l *partialLine) next(word string) (all []suggestion, files bool) {
	name, value, joined := strings.Cut(word, "=")
	positional := l.command.Positional
	switch flag := l.flag(name); {
	case l.open != nil:
		return l.valuesOf(l.open.Value, "", word)
	case flag != nil && joined:
		return l.valuesOf(flag.Value, name+"=", value)
	case strings.HasPrefix(word, "-"):
		for _, flag := range l.flags() {
			all = append(all, suggestion{"--" + flag.Name, flag.Help})
		}
	case len(positional) > 0 && !l.help:
		if last := positional[len(positional)-1]; l.arguments < len(positional) || last.IsSlice() {
			return l.valuesOf(positional[min(l.arguments, len(positional)-1)], "", word)
		}
	case l.arguments == 0:
		for _, child := range l.command.Children {
			all = append(all, suggestion{child.Name, child.Help})
		}
		if l.command.Parent == nil && !l.help {
			all = append(all, suggestion{"help", "Show what a command does, and its flags"})
		}
	}
	return all, false
}

// valuesOf suggests values for a flag or a positional argument. It infers what kind of value is
// expected from the placeholder in the help text, such as FILE, NODE or BUCKET.
func (l *partialLine) valuesOf(v *kong.Value, prefix, begun string) (all []suggestion, files bool) {
	kind := strings.ToUpper(v.Name)
	if v.Flag != nil {
		kind = v.Flag.PlaceHolder
		if v.IsSlice() {
			prefix += begun[:strings.LastIndexByte(begun, ',')+1]
		}
	} else if kind == "NAME" && l.command.Name != "create" {
		kind = strings.ToUpper(strings.TrimSuffix(l.command.Parent.Name, "s")) // as in buckets edit NAME
	}
	var words []string
	switch {
	case slices.Contains([]string{"FILE", "FOLDER", "DIR", "PATH", "WHERE"}, kind):
		return nil, true
	case v.Enum != "":
		words = v.EnumSlice()
	case v.Name == "fault":
		words = append(demo.Faults(), demo.NoFault)
	case (kind == "NODE" || kind == "BUCKET") && l.command.Name != "add":
		words = l.names(kind)
	}
	for _, word := range words {
		all = append(all, suggestion{word: prefix + word})
	}
	return all, false
}

// names asks the manager for the names of its nodes or buckets. Errors are ignored, because
// printing them would garble the command line.
func (l *partialLine) names(kind string) (names []string) {
	flags := managerFlags{Config: l.values["config"], Control: l.value("control"), Token: l.value("token-file"), CA: l.value("ca")}
	api, err := flags.client()
	if err != nil {
		return nil
	}
	defer api.Close()
	ctx, cancel := context.WithTimeout(context.Background(), namesTimeout)
	defer cancel()
	status, _ := api.Status(ctx)
	if kind == "NODE" {
		for _, member := range status.Members {
			names = append(names, member.Name)
		}
		return names
	}
	for _, bucket := range status.Buckets {
		names = append(names, bucket.Name)
	}
	return names
}

// value returns a flag's value, from the command line or else from the environment.
func (l *partialLine) value(name string) string {
	value, typed := l.values[name]
	if flag := l.flag("--" + name); !typed && flag != nil && len(flag.Envs) > 0 {
		return os.Getenv(flag.Envs[0])
	}
	return value
}
