package folder

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// sshUser is the file in the private folder that stores the user name for logging in on the
// machines. It is not part of cluster.json, because each operator may have a login of their own.
const sshUser = "ssh-user"

var userName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._@-]*$`)

// CheckUser refuses a name that ssh could misread.
func CheckUser(name string) error {
	if !userName.MatchString(name) {
		return errors.New("must be the name of a user on the machines")
	}
	return nil
}

// ReadUser returns the ssh user that is stored in the folder dir, or "".
func ReadUser(dir string) (string, error) {
	path := filepath.Join(dir, layout.Private, sshUser)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	name := strings.TrimSpace(string(text))
	if err := CheckUser(name); err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	return name, nil
}

// RememberUser stores the user, unless name is empty.
func RememberUser(dir, name string) error {
	if name == "" {
		return nil
	}
	return layout.WriteFile(filepath.Join(dir, layout.Private, sshUser), []byte(name+"\n"), 0o600)
}
