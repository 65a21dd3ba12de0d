// Command shearpin runs a cluster manager, and demonstrates it.
//
//	shearpin demo
//
// starts embedded KV nodes, writes documents all the time, adds a node, rebalances, and checks that
// no acknowledged write was lost. --fault breaks a replication during the rebalance, --json prints
// one object for programs; shearpin demo --help lists the rest.
//
//	shearpin kvnode --listen 127.0.0.1:11210 --name n0 --bucket orders:64 --admin 127.0.0.1:8099
//
// runs one such node until interrupted. With --admin, other processes can inject faults over HTTP:
// JSON rules say what happens to which frames.
//
//	shearpin serve --config cluster.yaml
//
// runs the manager until interrupted; the other commands talk to it.
//
//	shearpin agent --config agent.yaml
//
// runs on a KV node's machine, and handles the node's incoming replication for the managers.
//
// The exit status is 0 for success, 1 for failure, 2 for a bad command line or configuration, 3 for
// a rebalance that was stopped on request, and 4 if the manager does not answer.
package main

import (
	"os"
	"os/signal"
	"syscall"
)

func main() {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	os.Exit(run(os.Args[1:], streams{in: os.Stdin, out: os.Stdout, err: os.Stderr, signals: signals}))
}
