package arch

import (
	"bufio"
	"go/ast"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// There are few top-level folders, and their number is fixed; new things go into one of them.
func TestTopLevelFoldersAreFixed(t *testing.T) {
	entries, err := os.ReadDir(root)
	require.NoError(t, err)
	known := []string{
		"go.mod", "go.sum", "README.md", "LICENSE",
		"actors", "supervisor", "dcp", "rebalance", "test", "docs",
	}
	ignored := ignoredNames(t)
	for _, entry := range entries {
		name := entry.Name()
		if strings.HasPrefix(name, ".") || matchesAny(t, ignored, name) {
			continue
		}
		assert.Contains(t, known, name, "unexpected entry at the top of the repository")
	}
}

// A cluster.yaml in the working directory would hide the real cluster's folder from the commands.
func TestTheTutorialLeavesItsTrialAndGitIgnoresItsKeys(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, "docs", "tutorial.md"))
	require.NoError(t, err)
	assert.Regexp(t, `(?s)\ncd trial .*\ncd \.\.\n.*\nshearpin init --host `, string(text))
	assert.Subset(t, ignoredNames(t), []string{"trial", "cluster"})
}

// ignoredNames reads .gitignore, so that a built command or a profile does not fail the test.
func ignoredNames(t *testing.T) []string {
	t.Helper()
	file, err := os.Open(filepath.Join(root, ".gitignore"))
	require.NoError(t, err)
	defer file.Close()
	var patterns []string
	for lines := bufio.NewScanner(file); lines.Scan(); {
		if line := strings.TrimSpace(lines.Text()); line != "" && !strings.HasPrefix(line, "#") {
			patterns = append(patterns, strings.Trim(line, "/"))
		}
	}
	return patterns
}

func matchesAny(t *testing.T, patterns []string, name string) bool {
	t.Helper()
	for _, pattern := range patterns {
		ok, err := path.Match(pattern, name)
		require.NoErrorf(t, err, "pattern %q of .gitignore", pattern)
		if ok {
			return true
		}
	}
	return false
}

func TestEveryPackageHasDocComment(t *testing.T) {
	comments := map[string]int{} // by folder
	for _, s := range goFiles(t) {
		comments[s.dir] += 0
		if s.ast.Doc == nil {
			continue
		}
		comments[s.dir]++
		opening := "Package " + s.ast.Name.Name + " "
		if s.ast.Name.Name == "main" {
			opening = "Command " + path.Base(s.dir) + " "
		}
		assert.Truef(t, strings.HasPrefix(s.ast.Doc.Text(), opening),
			"%s: its package comment should begin with %q", s.file, opening)
	}
	for dir, n := range comments {
		assert.Equalf(t, 1, n, "%s: one file, and only one, should have a package comment", dir)
	}
}

// Documents must not refer to files or tests that do not exist.
func TestDocumentsReferOnlyToExistingFilesAndTests(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^)#\s]+)`)
	quoted := regexp.MustCompile("`((?:actors|supervisor|dcp|rebalance|test|docs)/[A-Za-z0-9_./-]*)`")
	code := regexp.MustCompile("(?ms)^```.*?^```|`[^`\n]*`") // may look like a link
	test := regexp.MustCompile("`(Test[A-Z][A-Za-z0-9_]*[A-Za-z0-9])`")
	tests := testFunctions(t, ".")

	documents, err := filepath.Glob(filepath.Join(root, "docs", "*.md"))
	require.NoError(t, err)
	documents = append(documents, filepath.Join(root, "README.md"), filepath.Join(root, ".github", "CONTRIBUTING.md"))
	for _, document := range documents {
		text, err := os.ReadFile(document)
		require.NoError(t, err)
		for _, m := range link.FindAllStringSubmatch(code.ReplaceAllString(string(text), "code"), -1) {
			if !strings.Contains(m[1], "://") {
				exists(t, document, filepath.Join(filepath.Dir(document), m[1]))
			}
		}
		for _, m := range quoted.FindAllStringSubmatch(string(text), -1) {
			if !strings.Contains(m[1], "...") {
				exists(t, document, filepath.Join(root, m[1]))
			}
		}
		for _, m := range test.FindAllStringSubmatch(string(text), -1) {
			assert.NotNilf(t, tests[m[1]], "%s names %s", document, m[1])
		}
	}
}

// Every link to a heading resolves.
func TestLinksToHeadingsResolve(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^):#\s]*)#([^)\s]+)\)`)
	heading := regexp.MustCompile(`(?m)^#+ (.*)$`)
	block := regexp.MustCompile("(?ms)^```.*?^```")
	dropped := regexp.MustCompile(`[^\p{L}\p{N}_\- ]`) // as GitHub makes anchors

	files, err := filepath.Glob(filepath.Join(root, "docs", "*.md"))
	require.NoError(t, err)
	texts, anchors := map[string]string{}, map[string][]string{}
	for _, file := range append(files, filepath.Join(root, "README.md"), filepath.Join(root, ".github", "CONTRIBUTING.md")) {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		texts[file] = block.ReplaceAllString(string(text), "")
		for _, m := range heading.FindAllStringSubmatch(texts[file], -1) {
			anchors[file] = append(anchors[file], strings.ReplaceAll(dropped.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
		}
	}
	for file, text := range texts {
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			target := file
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(file), m[1])
			}
			assert.Containsf(t, anchors[target], m[2], "%s links to %s#%s", file, m[1], m[2])
		}
	}
}

func exists(t *testing.T, document, name string) {
	t.Helper()
	_, err := os.Stat(name)
	assert.NoErrorf(t, err, "%s points at it", document)
}

// Tests wait for conditions instead of sleeping. Virtual time passes through actortest.Elapse,
// which panics in real time. A test may wait for a timer to play a slow peer, in files that use a
// synctest bubble. Only the nested modules, which test real processes, may use package realtime.
func TestNoTestSleeps(t *testing.T) {
	for _, s := range goFilesOfAllModules(t) {
		if !s.nested {
			assert.NotContains(t, s.imports(), module+"/test/support/realtime", s.file)
		}
		if !s.test {
			continue
		}
		virtual := slices.Contains(s.imports(), "testing/synctest")
		limits := map[ast.Stmt]bool{} // cases of a select, which do not sleep
		ast.Inspect(s.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.SelectorExpr:
				assert.Falsef(t, ofTime(n, "Sleep"), "%s: time.Sleep", s.at(n))
			case *ast.CommClause:
				limits[n.Comm] = true
			case *ast.ExprStmt:
				if receive, ok := n.X.(*ast.UnaryExpr); ok && !virtual && !limits[n] {
					call, ok := receive.X.(*ast.CallExpr)
					assert.Falsef(t, ok && ofTime(call.Fun, "After"), "%s: <-time.After in a file without testing/synctest", s.at(n))
				}
			}
			return true
		})
	}
}

// A skipped test tests nothing, so only package needs may skip one. An action of a property test
// that does not apply should do nothing instead.
func TestNoTestIsSkipped(t *testing.T) {
	for _, s := range goFiles(t) {
		if !s.test {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			if call, ok := n.(*ast.CallExpr); ok {
				if f, ok := call.Fun.(*ast.SelectorExpr); ok {
					assert.NotContainsf(t, []string{"Skip", "Skipf", "SkipNow"}, f.Sel.Name, "%s: a skip", s.at(n))
				}
			}
			return true
		})
	}
}

// ofTime reports whether an expression is the function time.name.
func ofTime(e ast.Expr, name string) bool {
	f, ok := e.(*ast.SelectorExpr)
	if !ok || f.Sel.Name != name {
		return false
	}
	from, ok := f.X.(*ast.Ident)
	return ok && from.Name == "time"
}
