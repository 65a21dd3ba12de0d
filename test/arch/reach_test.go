package arch

import (
	"go/ast"
	"go/build"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A test that no script runs breaks unnoticed. These checks read the commands in .ci, and compare
// them with the tests of all modules.

// optionalFlags are off by default, but hide no test.
var optionalFlags = slices.Concat(
	// They record or show results.
	[]string{"rewrite", "released", "keep", "logs", "screenshots", "costs.keep", "costs.profile"},
	// They narrow a search.
	[]string{"seed", "steps.ask", "explore.ask"},
	// They replace what a test would build or start.
	[]string{"shearpin", "package", "release-package", "etcd-package", "endpoints", "user", "sets.agent"},
	// They vary a measurement.
	[]string{"etcd", "costs.before", "link.rate", "link.loss", "reboot.settings"},
)

// testCommand is a line of a script that runs go test.
type testCommand struct {
	line, module    string
	packages, flags []string
	// run and skip are nil if the command has no such pattern.
	run, skip *regexp.Regexp
}

var (
	partFunction = regexp.MustCompile(`^(?:run|soak)_(\w+)\(\)`)
	partList     = regexp.MustCompile(`(?m)^(?:engine_)?parts=\((.*)\)`)
	goTest       = regexp.MustCompile(`^[^#]*? (go test|reporting_skips (\.\S*)|hosts) ([-.][^;#]*)`)
	flagName     = regexp.MustCompile(`[ "]-([a-z][\w.-]*\w)`)
	testName     = regexp.MustCompile(`^(Test|Fuzz|Example)`)
)

// testCommands leaves out commands whose packages or patterns are only known when they run.
func testCommands(t *testing.T) (commands []testCommand) {
	for _, script := range []string{".ci/run", ".ci/soak"} {
		text := readDoc(t, script)
		var parts []string
		for _, list := range partList.FindAllStringSubmatch(text, -1) {
			parts = append(parts, strings.Fields(list[1])...)
		}
		listed := false
		for line := range strings.Lines(text) {
			if part := partFunction.FindStringSubmatch(line); part != nil {
				listed = slices.Contains(parts, part[1])
			}
			if c, ok := parseTestCommand(line); ok && listed {
				commands = append(commands, c)
			}
		}
	}
	require.NotEmpty(t, commands)
	return commands
}

func parseTestCommand(line string) (c testCommand, ok bool) {
	match := goTest.FindStringSubmatch(line)
	if match == nil || strings.Contains(line, `-run "`) || strings.Contains(line, `-skip "`) {
		return c, false
	}
	c = testCommand{line: strings.TrimSpace(line), module: path.Clean(match[2]), flags: flagsIn(" " + match[3])}
	if match[1] == "hosts" {
		c.module = "test/hosts"
	}
	previous := ""
	for word := range strings.FieldsSeq(match[3]) {
		switch {
		case previous == "-run":
			c.run = regexp.MustCompile(strings.Trim(word, "'"))
		case previous == "-skip":
			c.skip = regexp.MustCompile(strings.Trim(word, "'"))
		case strings.HasPrefix(word, "."):
			c.packages = append(c.packages, path.Join(c.module, word))
		}
		previous = word
	}
	return c, len(c.packages) > 0
}

func flagsIn(text string) (names []string) {
	for _, match := range flagName.FindAllStringSubmatch(text, -1) {
		names = append(names, match[1])
	}
	return names
}

// covers reports whether the command tests the package of a file, with all the given flags.
func (c testCommand) covers(s source, flags ...string) bool {
	return s.nested == (c.module != ".") &&
		!slices.ContainsFunc(flags, func(flag string) bool { return !slices.Contains(c.flags, flag) }) &&
		slices.ContainsFunc(c.packages, func(p string) bool {
			return p == s.dir || p == "..." || (path.Base(p) == "..." && within(s.dir, path.Dir(p)))
		})
}

func (c testCommand) selects(test string) bool {
	return (c.run == nil || c.run.MatchString(test)) && (c.skip == nil || !c.skip.MatchString(test))
}

// switchesIn returns the flags that a file declares and that may hide tests, by their variables.
func switchesIn(s source) map[string]string {
	switches := map[string]string{}
	for n := range ast.Preorder(s.ast) {
		spec, ok := n.(*ast.ValueSpec)
		if !ok || len(spec.Values) != 1 {
			continue
		}
		call, ok := spec.Values[0].(*ast.CallExpr)
		if !ok || len(call.Args) != 3 || !strings.HasPrefix(types.ExprString(call.Fun), "flag.") {
			continue
		}
		name := strings.Trim(types.ExprString(call.Args[0]), `"`)
		if slices.Contains([]string{"false", "0", `""`}, types.ExprString(call.Args[1])) && !slices.Contains(optionalFlags, name) {
			switches[spec.Names[0].Name] = name
		}
	}
	return switches
}

// flagSets returns the sets of flags with which a test has to run: all that it asks test/needs for,
// and those together with each switch that it reads.
func flagSets(test *ast.FuncDecl, switches map[string]string) [][]string {
	var needed, read []string
	for n := range ast.Preorder(test) {
		switch n := n.(type) {
		case *ast.CallExpr:
			if types.ExprString(n.Fun) == "needs.That" {
				needed = append(needed, flagsIn(types.ExprString(n.Args[2]))...)
			}
		case *ast.StarExpr:
			if name, ok := switches[types.ExprString(n.X)]; ok && !slices.Contains(slices.Concat(needed, read), name) {
				read = append(read, name)
			}
		}
	}
	sets := [][]string{needed}
	for _, name := range read {
		sets = append(sets, append([]string{name}, needed...))
	}
	return sets
}

func TestAScriptRunsEveryTest(t *testing.T) {
	commands := testCommands(t)
	files := slices.DeleteFunc(slices.Clone(goFilesOfAllModules(t)), func(s source) bool { return !s.test })
	switches := map[string]map[string]string{} // by folder
	for _, s := range files {
		if switches[s.dir] == nil {
			switches[s.dir] = map[string]string{}
		}
		for variable, name := range switchesIn(s) { // helpers read them too
			switches[s.dir][variable] = name
			assert.Truef(t, slices.ContainsFunc(commands, func(c testCommand) bool { return c.covers(s, name) }),
				"%s: no script sets -%s; add it to .ci/soak, or to optionalFlags", s.file, name)
		}
	}

	asInCI := build.Context{GOOS: "linux", GOARCH: "amd64", BuildTags: []string{"long"}, ReleaseTags: build.Default.ReleaseTags}
	useful := map[string]bool{}
	for _, s := range files {
		built, err := asInCI.MatchFile(path.Join(root, s.dir), path.Base(s.file))
		require.NoError(t, err)
		for _, decl := range s.ast.Decls {
			test, ok := decl.(*ast.FuncDecl)
			if !ok || test.Recv != nil || !testName.MatchString(test.Name.Name) || test.Name.Name == "TestMain" {
				continue
			}
			assert.Truef(t, built, "%s: build constraints keep the scripts from running %s", s.at(test), test.Name)
			for _, flags := range flagSets(test, switches[s.dir]) {
				reached := false
				for _, c := range commands {
					if c.covers(s, flags...) && c.selects(test.Name.Name) {
						reached = true
						useful[c.line] = true
					}
				}
				assert.Truef(t, reached, "%s: no script runs %s with the flags %q", s.at(test), test.Name, flags)
			}
		}
	}
	for _, c := range commands {
		assert.Truef(t, useful[c.line], "this runs no test: %s", c.line)
	}
}

func TestTheWorkflowSchedulesAllPartsThatNeedNoEngine(t *testing.T) {
	parts := partList.FindStringSubmatch(readDoc(t, ".ci/soak"))
	require.NotNil(t, parts)
	assert.Contains(t, readDoc(t, ".github/workflows/soak.yml"), "part: ["+strings.ReplaceAll(parts[1], " ", ", ")+"]")
}
