package main

import (
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// mayBeEmpty has the flags whose empty value means "none", by command. --reason may always be
// empty.
var mayBeEmpty = map[string][]string{
	"nodes add":  {"--agent", "--external"},
	"nodes edit": {"--agent", "--external", "--group"},
}

// checkEmptyFlags refuses the empty values of a command that changes something. Such a value
// usually comes from a shell variable that was never set. If it counted as an absent flag, the
// command would do something else than its author meant, perhaps on another cluster.
func (c *commandLine) checkEmptyFlags() error {
	if e := effectOf(c.chosen); e == reads || e == serves {
		return nil
	}
	for _, flag := range c.empty {
		if flag != "--reason" && !slices.Contains(mayBeEmpty[c.name], flag) {
			return badFlag(flag, `""`, "must not be empty: give it a value, or leave the flag out")
		}
	}
	return c.swallowed
}

// checkSwallowedFlags returns an error if the value of a flag is a word of its own that names
// another flag of the command. A shell drops an empty variable that has no quotes, so
// "--reason $EMPTY --check" would otherwise make the change instead of checking it.
func checkSwallowedFlags(parsed *kong.Context) error {
	for _, part := range parsed.Path {
		if part.Flag == nil || part.Resolved {
			continue
		}
		flag, last := "--"+part.Flag.Name, len(parsed.Args)-len(part.Remainder())-1
		if last < 1 || part.Flag.IsBool() || parsed.Args[last-1] != flag {
			continue
		}
		name, _, _ := strings.Cut(parsed.Args[last], "=")
		if slices.ContainsFunc(parsed.Flags(), func(other *kong.Flag) bool { return "--"+other.Name == name }) {
			return badFlag(flag, name, "is another flag: give a value, or leave "+flag+" out")
		}
	}
	return nil
}

// typedFlags lists the flags on the command line, and those among them that have an empty value. It
// looks at the words, because the parsed value of an empty flag may equal that of an absent one.
func typedFlags(parsed *kong.Context) (all, empty []string) {
	for _, part := range parsed.Path {
		if part.Flag == nil || part.Resolved {
			continue
		}
		flag := "--" + part.Flag.Name
		all = append(all, flag)
		if last := len(parsed.Args) - len(part.Remainder()) - 1; last >= 0 && (parsed.Args[last] == "" || parsed.Args[last] == flag+"=") {
			empty = append(empty, flag)
		}
	}
	return all, empty
}

// unsetEmptyVariables makes an empty environment variable count as unset. The parser would refuse
// it for a flag that isn't text.
func unsetEmptyVariables(parser *kong.Kong) error {
	return kong.Visit(parser.Model, func(part kong.Visitable, next kong.Next) error {
		if flag, isFlag := part.(*kong.Flag); isFlag {
			for _, name := range flag.Envs {
				if value, isSet := os.LookupEnv(name); isSet && value == "" {
					return next(os.Unsetenv(name))
				}
			}
		}
		return next(nil)
	})
}
