// Package daemon runs a real engine on the loopback interface for tests, as users run it: `shearpin
// init --host` writes the host's files, and `shearpin engine` starts the engine from them. Only the
// addresses, the folder and the password are changed, and TLS is off, because tests read and
// interrupt the traffic. The package does not include the engine; an installed server has one.
package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"

	"github.com/goccy/go-yaml"
)

// User is the user that init creates for managers and agents. It has every privilege.
const User = "@ns_server"

// Options describe a node.
type Options struct {
	// Shearpin is the command, see [Build]. Program is the engine's daemon, memcached.
	Shearpin, Program string
	// Dir is the absolute path of the engine's folder. The files of init go into a
	// folder next to it.
	Dir string
	// Addr is the address for clients, see [FreeAddress].
	Addr string
	// Password is that of [User].
	Password string
	// Settings are engine settings, for a test that is about another setup.
	Settings map[string]any
}

// Format keeps fmt away from the password.
func (o Options) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "engine in %s", o.Dir) }

// Node is a folder in which an engine can be started repeatedly.
type Node struct {
	// Addr is the address for clients. Local is a system port.
	Addr, Local string
	// Dir is the engine's working directory.
	Dir string
	// Command is the program and its arguments. Its process becomes the engine.
	Command []string
	// Ready is a file that exists and is not empty once the engine listens. Remove it
	// before each start.
	Ready string
}

type object = map[string]any

// Build builds the command into dir, and returns its path. The working directory must be in
// Shearpin's main module.
func Build(ctx context.Context, dir string) (string, error) {
	path := filepath.Join(dir, "shearpin")
	return path, run(ctx, "go", "build", "-o", path, "github.com/shearpin/shearpin/rebalance/cmd/shearpin")
}

func run(ctx context.Context, program string, args ...string) error {
	if output, err := exec.CommandContext(ctx, program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s", program, args[0], err, output)
	}
	return nil
}

// Prepare writes the files of a node.
func Prepare(ctx context.Context, o Options) (*Node, error) {
	program, err := filepath.Abs(o.Program)
	if err != nil {
		return nil, err
	}
	cluster := o.Dir + ".init"
	if err := run(ctx, o.Shearpin, "init", "--host", "node=127.0.0.1", "--daemon", program, "--folder", cluster); err != nil {
		return nil, err
	}
	host := filepath.Join(cluster, "node")
	config := filepath.Join(host, "agent.yaml")
	n := &Node{
		Addr: o.Addr, Dir: o.Dir, Command: []string{o.Shearpin, "engine", "--config", config}, Ready: filepath.Join(o.Dir, "ports.json"),
	}
	settings := object{"portnumber_file": n.Ready}
	maps.Copy(settings, o.Settings)
	return n, errors.Join(
		os.MkdirAll(o.Dir, 0o700),
		os.WriteFile(filepath.Join(host, "password"), []byte(o.Password), 0o600),
		writeJSON(filepath.Join(host, "settings.json"), settings),
		n.adapt(ctx, config),
	)
}

// adapt edits the agent's configuration, so that several engines can run on one machine.
func (n *Node) adapt(ctx context.Context, config string) error {
	text, err := os.ReadFile(config)
	if err != nil {
		return err
	}
	var file object
	if err := yaml.Unmarshal(text, &file); err != nil {
		return err
	}
	engine, hasEngine := file["daemon"].(object)
	if login, _ := file["credentials"].(object); !hasEngine || login["user"] != User {
		return fmt.Errorf("%s does not describe an engine with the user %s", config, User)
	}
	for key, value := range engine {
		if _, _, err := net.SplitHostPort(fmt.Sprint(value)); err == nil {
			if engine[key], err = FreeAddress(ctx); err != nil {
				return err
			}
		}
	}
	if n.Local, err = FreeAddress(ctx); err != nil {
		return err
	}
	maps.Copy(engine, object{"folder": n.Dir, "listen": n.Addr, "local": n.Local, "settings_file": "settings.json"})
	delete(file, "tls")
	delete(engine, "certificate")
	delete(engine, "key")
	if text, err = yaml.Marshal(file); err != nil {
		return err
	}
	return os.WriteFile(config, text, 0o600)
}

func writeJSON(path string, content object) error {
	text, err := json.Marshal(content)
	if err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o600)
}

// given are the addresses that were handed out, and may not be in use yet.
var given sync.Map

// FreeAddress returns a local address on which nothing listens and which the system never assigns
// to an outgoing connection: a node that was down must find it free again, and nobody may connect
// to themselves there.
func FreeAddress(ctx context.Context) (string, error) {
	for range 100 {
		addr := fmt.Sprintf("127.0.0.1:%d", 20_000+rand.IntN(10_000))
		if _, taken := given.LoadOrStore(addr, true); taken {
			continue
		}
		if l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", addr); err == nil {
			return addr, l.Close()
		}
	}
	return "", errors.New("no port is free")
}
