// Package releases finds the source of earlier releases, for tests that build them.
package releases

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

// Last is the release before this source.
const Last = "1.4"

// Commit looks up a version such as "0.7" in the manual's table of releases. root is the top folder
// of the repository.
func Commit(root, version string) (string, error) {
	path := filepath.Join(root, "docs", "upgrading.md")
	page, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	row := regexp.MustCompile(`(?m)^\| ` + regexp.QuoteMeta(version) + ` \| ([0-9a-f]{7,40}) \|`).FindSubmatch(page)
	if row == nil {
		return "", fmt.Errorf("%s has no commit for release %q", path, version)
	}
	return string(row[1]), nil
}
