package config

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
)

// Credentials are the manager's account on the nodes. The password comes from one source: a file,
// an environment variable, or the configuration itself. Formatting a Credentials value never shows
// the password.
type Credentials struct {
	User         string `yaml:"user"`
	Password     string `yaml:"password"`
	PasswordFile string `yaml:"password_file"`
	PasswordEnv  string `yaml:"password_env"`
}

// String is the user's name.
func (c Credentials) String() string { return c.User }

// Format is [Credentials.String] for every verb.
func (c Credentials) Format(f fmt.State, _ rune) { fmt.Fprint(f, c.String()) }

// maxSecret is the maximum size of a password or token file, in bytes.
const maxSecret = 4096

// ReadSecret reads a file with one line. Its errors never quote the content.
func ReadSecret(path string) (string, error) {
	text, err := textfile.Read(path, maxSecret)
	if err != nil {
		return "", err
	}
	secret, rest, _ := strings.Cut(string(text), "\n")
	secret = strings.TrimRight(secret, "\r")
	switch {
	case strings.TrimSpace(rest) != "" || strings.Contains(secret, "\r"):
		return "", fmt.Errorf("%s has more than one line", path)
	case secret == "":
		return "", fmt.Errorf("%s is empty", path)
	}
	return secret, nil
}

// login reads the password from the configured source.
func (c *Config) login() (kv.Credentials, error) {
	from := c.Credentials
	if from == nil {
		return kv.Credentials{}, nil
	}
	login := kv.Credentials{User: from.User, Password: from.Password}
	var err error
	switch {
	case from.PasswordFile != "":
		login.Password, err = ReadSecret(c.Resolve(from.PasswordFile))
	case from.PasswordEnv != "":
		if login.Password = os.Getenv(from.PasswordEnv); login.Password == "" {
			err = errors.New("the environment variable is empty")
		}
	}
	return login, err
}

// minToken is the minimum length of a token, in characters, so that it cannot be guessed.
const minToken = 16

// ReadToken reads a token from its file. Whitespace around it is dropped: no HTTP header could
// carry it.
func ReadToken(path string) (string, error) {
	token, err := ReadSecret(path)
	token = strings.TrimSpace(token)
	if err == nil && len(token) < minToken {
		err = fmt.Errorf("%s has fewer than %d characters", path, minToken)
	}
	return token, err
}
