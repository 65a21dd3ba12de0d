package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	importsLong = "package p; import " + longPackage + "; "
	needsTag    = "//go:build long\n\npackage p; "
)

// folderWith returns a folder with the given file and two more tests, one of which calls helper.
func folderWith(t *testing.T, name, text string) string {
	dir := t.TempDir()
	tests := "package p; func TestQuick() { long := 1; _ = long }; func TestUser() { helper() }"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "quick_test.go"), []byte(tests), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	return dir
}

func TestTheTestsThatTheTagChangesAreChosen(t *testing.T) {
	const user, all = "^(TestUser)$", "^(TestQuick|TestUser)$"
	for _, c := range []struct{ name, text, want string }{
		{"none", "package p; func helper() {}", ""},
		{"a call", importsLong + "func TestA() { long.Only(t) }; func TestB() {}", "^(TestA)$"},
		{"another name", "package p; import tag " + longPackage + "; func TestA() { tag.Only(t) }", "^(TestA)$"},
		{"helpers", importsLong + "func helper() { inner() }; func inner() { helper(); long.Only(t) }", user},
		{"a flag", importsLong + "var (n = flag.Int(long.Choose(1, 2)); m = 1); func helper() { _ = *n }; func TestA() { _ = m }", user},
		{"a method", importsLong + "func (*w) run() { long.Only(t) }; func helper() { x.run() }", user},
		{"an interface", importsLong + "func (*w) Get() { long.Only(t) }; func helper() { use(&w{}) }", user},
		{"a tagged file", needsTag + "func TestA() {}; func FuzzB() {}; func Example() {}; func other() {}", "^(Example|FuzzB|TestA)$"},
		{"another system", "//go:build long && plan9\n\npackage p; func TestA() {}", ""},
		{"TestMain", importsLong + "func TestMain() { _ = long.Enabled }", all},
		{"a tagged TestMain", needsTag + "func TestMain() {}", all},
		{"a side effect", importsLong + "var _ = set(long.Enabled)", all},
	} {
		pattern, err := patternFor(folderWith(t, "a_test.go", c.text))
		require.NoError(t, err, c.name)
		assert.Equal(t, c.want, pattern, c.name)
	}
}

func TestOnlyTestFilesMayDependOnTheTag(t *testing.T) {
	for _, text := range []string{importsLong, needsTag} {
		_, err := patternFor(folderWith(t, "a.go", text))
		assert.ErrorContains(t, err, "only test files", text)
	}
}
