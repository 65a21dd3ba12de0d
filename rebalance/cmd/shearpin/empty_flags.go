package main

import (
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// mayBeEmpty maps a command's name to those of its flags that may be given an empty value, which
// means "none". The flag --reason isn't listed, because it may be empty in every command.
var mayBeEmpty = map[string][]string{
	"nodes add":  {"--agent", "--external"},
	"nodes edit": {"--agent", "--external", "--group"},
}

// checkEmptyFlags refuses flags with an empty value if the command changes something. An empty
// value usually comes from a shell variable that was never set. If the flag were treated as absent,
// the command would do something that its author didn't intend, perhaps on another cluster.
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

// checkSwallowedFlags returns an error if a flag has consumed the next word as its value, and that
// word is the name of another flag of the command. A shell drops an unquoted variable that is
// empty. So without this check, "--reason $EMPTY --check" would take --check as the reason, and
// make the change instead of only checking it.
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
// inspects the words as they were typed, because after parsing, an empty flag may have the same
// value as an absent flag.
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

// unsetEmptyVariables makes an empty environment variable count as unset. Otherwise the parser
// would refuse the empty value for any flag whose type isn't a string.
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
