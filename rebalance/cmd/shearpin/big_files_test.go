package main

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/certtest"
	"github.com/shearpin/shearpin/test/support/memcap"
)

// namesFile matches the name, placeholder or help of an argument that names a file.
var namesFile = regexp.MustCompile(`\b(FILE|PATH|[Ff]ile|[Pp]ackage)\b`)

// notRead are the arguments that mention a file which the command doesn't read, and why not.
var notRead = map[string]string{
	"agent --ready": "written", "kvnode --ready": "written", "serve --ready": "written", "demo --trace": "written",
	"plan --out": "written", "collect <file>": "written", "init --config": "written",
	"init --daemon": "on other machines", "machines add --daemon": "on other machines", "machines replace --daemon": "on other machines",
	"machines recover --daemon": "on other machines",
	"machines recover --backup": "on another machine, where store recover reads it",
	"demo --etcd":               "a program, which is run", "relist <node>": "no file",
}

// companions returns the words that c needs before it reads the file of an argument.
func (c sample) companions(argument string, d *decoy) string {
	switch {
	case argument == "--ca" && c.hasFlag("control"):
		return "--control https://" + d.node + " --token-file cluster/n0/token"
	case argument == "--ca":
		return "--node " + d.node
	case c.name == "store restore" && argument == "<file>":
		return "--config one-manager.yaml"
	}
	return map[string]string{
		"--token-file":           "--control " + d.url,
		"--former-password-file": "--wait",
		"--tls-cert":             "--tls-key own.key",
		"--tls-key":              "--tls-cert own.pem",
		"--tls-ca":               "--tls-cert own.pem --tls-key own.key",
	}[argument]
}

// fileArguments returns, by the argument's name, a line for each argument of c that names a file.
// Each line gives the file "big" to that argument.
func (c sample) fileArguments() map[string]string {
	lines := map[string]string{}
	for _, flag := range c.node.Flags {
		if flag.PlaceHolder == "FILE" || flag.PlaceHolder == "PATH" || (!flag.IsBool() && namesFile.MatchString(flag.Name)) {
			lines["--"+flag.Name] = c.line + " --" + flag.Name + " big"
		}
	}
	for _, file := range c.node.Positional {
		if namesFile.MatchString(file.Name + " " + file.Help) {
			lines["<"+file.Name+">"] = c.name + positionals(c.node, file)
		}
	}
	return lines
}

func positionals(command *kong.Node, big *kong.Value) (words string) {
	for _, argument := range command.Positional {
		if argument == big {
			words += " big"
		} else if argument.Required {
			words += " cluster.yaml"
		}
	}
	return words
}

// These configurations get every command as far as its file.
const (
	managerWithEtcd = `nodes: [{name: n0, addr: %[1]q, agent: "127.0.0.1:1"}]
etcd: {endpoints: ["http://%[1]s"], prefix: /p}
control: {socket: %[2]s}
`
	agentWithEngine = `node: n0
engine: %[1]s
listen: 127.0.0.1:1
state: agent.state
credentials: {user: "@ns_server", password: a-long-password}
daemon: {command: embedded, folder: engine, listen: %[1]q}
`
)

func TestEveryArgumentThatNamesAFileRefusesABigOne(t *testing.T) {
	long.Only(t)
	memcap.Run(t, func() {
		d := newDecoy(t, "shop", "1")
		d.enterFolder(t, false)
		require.NoError(t, os.WriteFile("big", nil, 0o600))
		require.NoError(t, os.Truncate("big", 5<<30)) // it is sparse, and takes no room
		own := certtest.Root(t, "own", time.Hour)
		for name, text := range map[string][]byte{
			"own.pem": certtest.PEM(own), "own.key": own.KeyPEM(), "agent.yaml": fmt.Appendf(nil, agentWithEngine, d.node),
			"cluster.yaml":     fmt.Appendf(nil, managerWithEtcd, d.node, d.socket),
			"one-manager.yaml": fmt.Appendf(nil, "nodes: [{name: n0, addr: %q}]\nstore: store.db\ncontrol: {socket: c.sock}\n", d.node),
		} {
			require.NoError(t, os.WriteFile(name, text, 0o600))
		}
		var seen []string
		for _, c := range everyCommand(t) {
			for argument, line := range c.fileArguments() {
				name := c.name + " " + argument
				if seen = append(seen, name); notRead[name] != "" {
					continue
				}
				_, stderr, status := enter(line + " " + c.companions(argument, d))
				if c.name == "collect" { // it reports what it can't read in its zip file, and goes on
					require.NoError(t, os.Remove("1"), name)
					continue
				}
				assert.NotEqual(t, exitComplete, status, name)
				assert.Regexp(t, `big.*(larger than|longer than|not a backup)`, stderr, name)
			}
		}
		for name := range notRead {
			assert.Truef(t, slices.Contains(seen, name), "there is no %s", name)
		}
	})
}
