package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/test/support/etcdtest"
)

// await waits until is returns true, or fails the script after a long time.
func await(ts *testscript.TestScript, what string, matches func() bool) {
	ticker := time.NewTicker(5 * time.Millisecond)
	defer ticker.Stop()
	for limit := time.After(within); !matches(); {
		select {
		case <-ticker.C:
		case <-limit:
			ts.Fatalf("%s did not come", what)
		}
	}
}

// configure is the script command
//
//	configure FILE REST NODE...
//
// It waits for the addresses in each NODE.json, and writes a configuration with these nodes and the
// content of REST.
func configure(ts *testscript.TestScript, _ bool, args []string) {
	var b strings.Builder
	b.WriteString("nodes:\n")
	for _, name := range args[2:] {
		fmt.Fprintf(&b, "  - {name: %s, addr: \"%s\"}\n", name, upAt(ts, name+".json").Addr)
	}
	b.WriteString(ts.ReadFile(args[1]))
	ts.Check(os.WriteFile(ts.MkAbs(args[0]), []byte(b.String()), 0o600))
}

// upAt waits for the line of JSON that a process writes to a file when it is up.
func upAt(ts *testscript.TestScript, file string) (up nodeStartup) {
	await(ts, file, func() bool {
		text, err := os.ReadFile(ts.MkAbs(file))
		return err == nil && json.Unmarshal(text, &up) == nil
	})
	return up
}

// setAddr is the script command
//
//	addr VARIABLE NODE
//
// It puts the address of a node into a variable of the script.
func setAddr(ts *testscript.TestScript, _ bool, args []string) {
	ts.Setenv(args[0], upAt(ts, args[1]+".json").Addr)
}

// managed is the script command
//
//	managed SOCKET
//
// It waits until the manager on SOCKET is ready.
func managed(ts *testscript.TestScript, _ bool, args []string) {
	api := client.NewSocketClient(ts.MkAbs(args[0]))
	defer api.Close()
	await(ts, "a manager on "+args[0], func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), within)
		defer cancel()
		return api.Do(ctx, http.MethodGet, "/readyz", nil, nil) == nil
	})
}

// awaitState is the script command
//
//	state SOCKET STATE [MOVES]
//
// It waits until the manager on SOCKET is in that state, and its rebalance has planned at least the
// given number of moves.
func awaitState(ts *testscript.TestScript, _ bool, args []string) {
	moves := 0
	if len(args) == 3 {
		_, err := fmt.Sscan(args[2], &moves)
		ts.Check(err)
	}
	api := client.NewSocketClient(ts.MkAbs(args[0]))
	defer api.Close()
	await(ts, "state "+args[1], func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), within)
		defer cancel()
		status := struct {
			State    string
			Progress struct {
				Planned int `json:"moves_planned"`
			}
		}{}
		return api.Do(ctx, http.MethodGet, client.Prefix+"/status", nil, &status) == nil &&
			status.State == args[1] && status.Progress.Planned >= moves
	})
}

// startEtcd is the script command
//
//	etcd VARIABLE
//
// It starts a member of etcd for the rest of the script, and puts its URL into a variable.
func startEtcd(ts *testscript.TestScript, _ bool, args []string) {
	server, err := etcdtest.Start()
	ts.Check(err)
	ts.Defer(server.Close)
	ts.Setenv(args[0], server.URL())
}

// expand is the script command
//
//	expand FILE...
//
// It puts the values of the script's variables into files.
func expand(ts *testscript.TestScript, _ bool, args []string) {
	for _, name := range args {
		text := os.Expand(ts.ReadFile(name), ts.Getenv)
		ts.Check(os.WriteFile(ts.MkAbs(name), []byte(text), 0o600))
	}
}
