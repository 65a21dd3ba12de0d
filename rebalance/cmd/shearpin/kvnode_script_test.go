package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
)

// within limits the waits of script commands.
const within = time.Minute

// takes checks how many arguments a script command gets; each command's comment lists them.
func takes(least, most int, command func(ts *testscript.TestScript, neg bool, args []string)) func(*testscript.TestScript, bool, []string) {
	return func(ts *testscript.TestScript, neg bool, args []string) {
		if len(args) < least || len(args) > most {
			ts.Fatalf("it takes %d to %d arguments, not %q", least, most, args)
		}
		command(ts, neg, args)
	}
}

// reach is the script command
//
//	reach FILE
//
// It waits for FILE. The commands http and document then use the addresses in it, if it
// is a node's.
func reach(ts *testscript.TestScript, _ bool, args []string) {
	if up := upAt(ts, args[0]); up.Node != "" {
		ts.Setenv("NODE_ADDR", up.Addr)
		ts.Setenv("NODE_ADMIN", up.Admin)
		ts.Setenv("NODE_MANAGEMENT", up.Management)
	}
}

// askHTTP is the script command
//
//	[!] http METHOD PATH [FILE]
//
// It sends FILE to the node's server and prints the answer. The status must be a success, or an
// error with !.
func askHTTP(ts *testscript.TestScript, neg bool, args []string) {
	body := ""
	if len(args) == 3 {
		body = ts.ReadFile(args[2])
	}
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, args[0], "http://"+ts.Getenv("NODE_ADMIN")+args[1], strings.NewReader(body))
	ts.Check(err)
	r.Header.Set("Content-Type", "application/json")
	r.Close = true
	answer, err := http.DefaultClient.Do(r)
	ts.Check(err)
	defer answer.Body.Close()
	_, err = io.Copy(ts.Stdout(), answer.Body)
	ts.Check(err)
	if (answer.StatusCode < 300) == neg {
		ts.Fatalf("status %s", answer.Status)
	}
}

// document is the script command
//
//	[!] document VB KEY [VALUE]
//
// It sets a document as clients do, or prints its value. With ! it must fail; the error is printed.
func document(ts *testscript.TestScript, neg bool, args []string) {
	vb, err := strconv.ParseUint(args[0], 10, 16)
	ts.Check(err)
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	client, err := kv.Connect(ctx, kv.Endpoint{Node: "node", Addr: ts.Getenv("NODE_ADDR")}, "orders")
	ts.Check(err)
	defer client.Close()
	var found kv.Item
	if len(args) == 3 {
		_, err = client.Set(ctx, uint16(vb), args[1], []byte(args[2]), 0, 0, 0)
	} else if found, err = client.Get(ctx, uint16(vb), args[1]); err == nil {
		fmt.Fprintln(ts.Stdout(), string(found.Value))
	}
	if err != nil {
		fmt.Fprintln(ts.Stdout(), err)
	}
	if (err != nil) != neg {
		ts.Fatalf("%v", err)
	}
}

// askManagement is the script command
//
//	[!] management PATH
//
// It asks the node as client libraries ask a manager, and prints the answer.
func askManagement(ts *testscript.TestScript, neg bool, args []string) {
	admin := ts.Getenv("NODE_ADMIN")
	defer ts.Setenv("NODE_ADMIN", admin)
	ts.Setenv("NODE_ADMIN", ts.Getenv("NODE_MANAGEMENT"))
	askHTTP(ts, neg, []string{http.MethodGet, args[0]})
}

// When a node is being stopped, the first signal has already come; the next one does not wait for
// anything.
func TestTheSecondSignalDoesNotWaitForTheNodeToClose(t *testing.T) {
	node, err := kvnode.Start(kvnode.Options{Name: "n0"})
	require.NoError(t, err)
	signals, release := make(chan os.Signal, 1), make(chan struct{})
	signals <- os.Interrupt
	closeNode := func(context.Context) error {
		<-release
		return node.Close()
	}
	require.ErrorIs(t, closeWithin(shutdownTimeout, "node", closeNode, streams{signals: signals}), errInterrupted)
	close(release)
	require.NoError(t, node.Close())
}
