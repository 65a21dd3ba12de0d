package advice

import (
	"slices"
	"strings"
)

// This file builds command lines in which users' names stay names: the shell doesn't interpret
// them, and the command doesn't take them for flags.

// endOfFlags stands before the operands of a command if one of them begins with a dash.
const endOfFlags = " -- "

// command builds a command line. Add flags with [With].
func command(name string, operands ...string) string {
	words := make([]string, len(operands))
	for i, operand := range operands {
		words[i] = argument(operand)
	}
	return typed(name, words...)
}

// typed is like [command], for operands that have been quoted already.
func typed(name string, words ...string) string {
	if slices.ContainsFunc(words, beginsWithDash) {
		return "shearpin " + name + endOfFlags + strings.Join(words, " ")
	}
	return strings.Join(append([]string{"shearpin", name}, words...), " ")
}

func beginsWithDash(word string) bool { return strings.HasPrefix(strings.TrimPrefix(word, "'"), "-") }

// With adds flags to a command line, or to a text that ends in one. Format a flag that has a value
// with [Flag].
func With(line string, flags ...string) string {
	start, operands, isSeparated := strings.Cut(line, endOfFlags)
	line = strings.Join(append([]string{start}, flags...), " ")
	if isSeparated {
		line += endOfFlags + operands
	}
	return line
}

// Flag formats a flag and its value. A value that begins with a dash is joined to the flag.
func Flag(name, value string) string {
	if strings.HasPrefix(value, "-") {
		return name + "=" + argument(value)
	}
	return name + " " + argument(value)
}

// argument is like [Word], but its result never contains [endOfFlags], which [With] searches for.
// A text with a space is in quotes, so the shell drops the further pair of quotes.
func argument(text string) string { return strings.ReplaceAll(Word(text), "-- ", "-''- ") }

// Word returns a name as one word of a shell command, quoted if necessary.
func Word(name string) string {
	if strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.:/@%+,") == "" && name != "" {
		return name
	}
	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}
