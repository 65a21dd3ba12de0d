package settings

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// This file checks the texts that users choose, and that the manager stores, prints, or sends to
// clients and engines. Only new texts are checked, so that a store with older ones still opens.

// The maximum lengths of texts, in bytes.
const (
	maxName = 255
	// maxAddress is room for the longest host name, and a port.
	maxAddress   = 260
	maxDirectory = 1024
)

// textProblem completes a sentence about what is wrong with a text, or returns "".
func textProblem(text string, limit int) string {
	switch {
	case len(text) > limit:
		return fmt.Sprintf("must have at most %d bytes", limit)
	case !utf8.ValidString(text) || strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }):
		return "must consist of printable characters"
	}
	return ""
}

// CheckClusterName checks a name that a cluster is about to get.
func CheckClusterName(name string) error {
	if why := textProblem(name, maxName); why != "" {
		return invalidSetting("a cluster's name " + why)
	}
	return nil
}

// CheckNodeTexts checks those texts of a node that differ from what is stored. For a new node, pass
// the zero value as stored.
func CheckNodeTexts(stored, n cluster.Node) error {
	// Names are part of connection names, and engines split requests about connections at spaces.
	hasBlanks := n.Name != stored.Name && strings.ContainsFunc(n.Name, unicode.IsSpace)
	shown := n.Name
	if textProblem(shown, maxName) != "" {
		shown = fmt.Sprintf("%.64q", shown)
	}
	if hasBlanks {
		return InvalidNode(shown, "a node's name must not contain blanks")
	}
	for _, text := range []struct {
		what, was, is string
		limit         int
	}{
		{"name", stored.Name, n.Name, maxName},
		{"group", stored.Group, n.Group, maxName},
		{"address", stored.Addr, n.Addr, maxAddress},
		{"agent", stored.Agent, n.Agent, maxAddress},
		{"external address", stored.External, n.External, maxAddress},
	} {
		if why := textProblem(text.is, text.limit); why != "" && text.is != text.was {
			return InvalidNode(shown, "a node's "+text.what+" "+why)
		}
	}
	return nil
}

// CheckNewDirectory checks the directory of a bucket that is about to be created.
//
// The directory is part of the engine's configuration string. Engines from 8.0 on parse that string
// twice, so no escaping works for all engines: the second pass ends a value at a semicolon, drops
// backslashes, and trims spaces.
func CheckNewDirectory(directory string) error {
	why := textProblem(directory, maxDirectory)
	if why == "" && (strings.ContainsAny(directory, `;\`) || strings.HasPrefix(directory, " ")) {
		why = "must not contain a semicolon or a backslash, or begin with a space, because engines would misread it"
	}
	if why != "" {
		return invalidSetting("a bucket's directory " + why)
	}
	return nil
}
