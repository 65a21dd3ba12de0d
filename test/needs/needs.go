// Package needs skips a test that can't run here, and says what is missing. That is the only reason
// to skip a test, so the linter forbids Skip elsewhere.
package needs

import (
	"os/exec"
	"testing"
)

// That skips the rest of the test unless present is true. what completes the sentence "It needs …".
func That(t testing.TB, present bool, what string) {
	t.Helper()
	if !present {
		t.Skip("needs " + what) //nolint:forbidigo // see the package comment
	}
}

// Program returns the path of a program, and skips the test if the program isn't installed.
func Program(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	That(t, err == nil, "the program "+name)
	return path
}
