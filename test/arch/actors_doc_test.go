package arch

import (
	"fmt"
	"go/ast"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const actorsDoc = "docs/actors.md"

func readDoc(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, filepath.FromSlash(name)))
	require.NoError(t, err)
	return string(text)
}

// All Go code in the document works: it is a program of its own, or part of an example.
func TestActorsDocShowsCodeThatRuns(t *testing.T) {
	var sources strings.Builder
	for _, s := range goFiles(t) {
		if s.test && strings.HasPrefix(path.Base(s.file), "example_") && (within(s.dir, "actors") || within(s.dir, "supervisor")) {
			sources.WriteString(readDoc(t, s.file))
		}
	}
	blocks := regexp.MustCompile("(?ms)^```go\n(.*?)^```").FindAllStringSubmatch(readDoc(t, actorsDoc), -1)
	require.NotEmpty(t, blocks)
	require.Contains(t, blocks[0][1], "package main", "the first example can be pasted")
	for i, block := range blocks {
		if strings.HasPrefix(block[1], "package main") {
			t.Run(fmt.Sprint("program ", i), func(t *testing.T) { runProgram(t, block[1]) })
		} else {
			assert.Truef(t, containsIndented(sources.String(), block[1]), "no example has this:\n%s", block[1])
		}
	}
}

func TestEmbeddingDocShowsCodeThatRuns(t *testing.T) {
	sources := readDoc(t, "rebalance/example_protoactor_test.go") + readDoc(t, "rebalance/example_embedding_test.go") +
		readDoc(t, "test/embedding/reconciler.go") + readDoc(t, "rebalance/rebalancetest/example_test.go") +
		readDoc(t, "test/arch/grow_test.go")
	for _, page := range []string{"README.md", "docs/embedding.md"} {
		blocks := regexp.MustCompile("(?ms)^```go\n(.*?)^```").FindAllStringSubmatch(readDoc(t, page), -1)
		require.NotEmpty(t, blocks)
		for _, block := range blocks {
			isProgram := strings.HasPrefix(block[1], "package main") // see TestTheSmallestSafeManagerRunsAsPrinted
			assert.Truef(t, isProgram || containsIndented(sources, block[1]), "%s: no example has this:\n%s", page, block[1])
		}
	}
}

// runProgram runs a program whose comments give its expected output. It does so in an empty module,
// after the page's install command.
func runProgram(t *testing.T, program string) {
	t.Helper()
	m := installAsIn(t, actorsDoc)
	m.build(program)
	out, stderr := m.execute()
	printed := regexp.MustCompile(`fmt\.Println\(.*\) // (.*)`).FindAllStringSubmatch(program, -1)
	require.NotEmpty(t, printed)
	for _, line := range printed {
		assert.Contains(t, out, line[1]+"\n")
	}
	assert.Contains(t, stderr, "process_crashed")
}

// containsIndented reports whether source has the lines of block, all of which may be
// indented there.
func containsIndented(source, block string) bool {
	source = "\n" + source
	for range 4 {
		if strings.Contains(source, "\n"+block) {
			return true
		}
		block = regexp.MustCompile("(?m)^(.)").ReplaceAllString(block, "\t$1")
	}
	return false
}

// otpCase is a case in one of OTP's suites.
type otpCase struct {
	name string
	// mark is P, A or N, or two of them; the files explain.
	mark string
	// reason says why it is not ported, or not completely.
	reason string
}

func (c otpCase) isPorted() bool  { return strings.ContainsAny(c.mark, "PA") }
func (c otpCase) isLeftOut() bool { return strings.Contains(c.mark, "N") }

// otpCases reads the list of cases of a suite.
func otpCases(t *testing.T, dir string) (cases []otpCase) {
	t.Helper()
	for line := range strings.Lines(readDoc(t, dir+"/testdata/otp_cases.txt")) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		fields := strings.SplitN(strings.TrimSpace(line), " ", 3)
		require.GreaterOrEqualf(t, len(fields), 2, "%s: %q", dir, line)
		require.Regexp(t, `^([PAN]|[PA]/N)$`, fields[1])
		cases = append(cases, otpCase{name: fields[0], mark: fields[1], reason: strings.Join(fields[2:], "")})
	}
	require.NotEmpty(t, cases)
	return cases
}

// Every case of OTP's gen_server_SUITE and supervisor_SUITE has a test or a reason why not.
func TestEveryOTPCaseIsTestedOrExempt(t *testing.T) {
	tests := map[string]map[string]bool{"actors": {}, "supervisor": {}}
	for _, s := range goFiles(t) {
		for _, decl := range s.ast.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok || !s.test {
				continue
			}
			if name, ok := strings.CutPrefix(f.Name.Name, "TestOTP_"); ok {
				require.Containsf(t, tests, s.dir, "%s: %s", s.file, f.Name.Name)
				tests[s.dir][withoutRule(name)] = true
			}
		}
	}
	for dir := range tests {
		for _, c := range otpCases(t, dir) {
			if c.isPorted() {
				assert.Truef(t, tests[dir][c.name], "%s: no TestOTP_%s", dir, c.name)
			}
			assert.Equalf(t, c.isLeftOut(), c.reason != "", "%s: %s is marked %s; its reason: %q", dir, c.name, c.mark, c.reason)
			delete(tests[dir], c.name)
		}
		assert.Emptyf(t, tests[dir], "%s: tests named after cases that OTP does not have", dir)
	}
}

func TestTheManualNamesTheTestedVersionsOfProtoActor(t *testing.T) {
	version := regexp.MustCompile(`protoactor-go (\S+)`).FindStringSubmatch(readDoc(t, "go.mod"))
	require.NotNil(t, version)
	assert.Contains(t, readDoc(t, actorsDoc), version[1])
}
