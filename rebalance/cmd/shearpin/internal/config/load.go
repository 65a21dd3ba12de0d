package config

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/token"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/boundedfile"
)

// Advice for when the configuration file is missing.
var (
	adviceManager = "name your configuration with --config FILE, or write one to start from: " + advice.NoConfiguration().Command
	adviceClient  = "say where the manager is, with --config FILE or --control SOCKET"
	adviceAgent   = "name the agent's configuration with --config FILE; for an example, see docs/examples/agent.yaml"
)

// Load reads and checks a configuration. Errors are returned as [Errors]. The files of passwords
// and certificates are not read yet.
func Load(path string) (*Config, error) { return ifValid(read(path, adviceManager, parse)) }

// LoadControl is like [Load], for commands that only need to find the manager. It ignores errors
// elsewhere in the file.
func LoadControl(path string) (*Config, error) {
	c, wrong, err := read(path, adviceClient, parse)
	if c != nil {
		wrong = slices.DeleteFunc(wrong, func(e *Error) bool {
			return !strings.HasPrefix(e.Field+".", "control.") && !strings.HasPrefix(e.Field, "managers")
		})
	}
	return ifValid(c, wrong, err)
}

// Check is [Load] and [Config.CheckFiles] in one, so that all errors are reported together.
func Check(path string) (c *Config, warnings Errors, err error) {
	return withFiles(read(path, adviceManager, parse))
}

// Parse is like [Load], but takes the file's content instead of reading it. The path is only used
// in error messages, and to resolve relative paths. Like [Check], Parse also rejects a control
// socket whose folder has too long a path.
func Parse(path string, data []byte) (*Config, error) {
	c, wrong := parse(path, data)
	if len(wrong) == 0 {
		ck := &checker{c: c}
		ck.socketFolder()
		wrong = ck.errors
	}
	return ifValid(c, wrong, nil)
}

// ifValid combines the results of reading and parsing a configuration file. It returns the read
// error if there is one, or else the validation errors if there are any, or else the configuration.
func ifValid[F any](file *F, wrong Errors, err error) (*F, error) {
	if err == nil && len(wrong) > 0 {
		err = wrong.sortByPosition()
	}
	if err != nil {
		return nil, err
	}
	return file, nil
}

// withFiles checks the files that a parsed configuration refers to, such as passwords and
// certificates. It reports their errors together with the errors from parsing. Like [ifValid], it
// only returns the configuration if there are no errors at all.
func withFiles[F any, P interface {
	*F
	CheckFiles() (warnings Errors, err error)
}](file P, wrong Errors, err error) (P, Errors, error) {
	var warnings Errors
	if err == nil && file != nil {
		var found error
		warnings, found = file.CheckFiles()
		if inFiles, ok := errors.AsType[Errors](found); ok {
			wrong = append(wrong, inFiles.without(wrong)...)
		}
	}
	file, err = ifValid((*F)(file), wrong, err)
	return file, warnings, err
}

// read reads and parses the configuration file of a manager or an agent. If the file doesn't exist,
// the advice in ifMissing is appended to the error.
func read[F any](path, ifMissing string, parse func(path string, data []byte) (*F, Errors)) (*F, Errors, error) {
	data, err := boundedfile.Read(path, maxFile)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w; %s", err, ifMissing)
	}
	if err != nil {
		return nil, nil, err
	}
	file, wrong := parse(path, data)
	return file, wrong, nil
}

// parse returns as much of the configuration as it could read, or nil, and all errors.
func parse(path string, data []byte) (*Config, Errors) {
	c := &Config{Path: path, at: map[string]*token.Position{}}
	d := &decoder{file: path, at: c.at}
	if !d.read(data, c) {
		return nil, d.errors
	}
	values := &checker{c: c}
	values.check()
	c.invalid = len(d.errors)+len(values.errors) > 0
	return c, append(d.errors, values.errors.without(d.errors)...)
}
