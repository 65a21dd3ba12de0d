package main

import (
	"fmt"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file finds the nodes whose problems change the order of a rolling restart or upgrade, or
// rule it out. Package conditions decides whether each machine may then stop.

// ailingNodes returns the nodes with problems that a restart may cure. A rolling restart or upgrade
// takes these nodes first, because their problems would block its work on the other nodes.
func ailingNodes(status client.Status) (nodes []string) {
	for _, p := range status.ClientProblems {
		if !p.IsManagement {
			nodes = lists.Union(nodes, p.Nodes)
		}
	}
	return lists.Union(nodes, notPersisting(status))
}

func notPersisting(status client.Status) (nodes []string) {
	for _, n := range status.Nodes {
		if n.Problem == rebalance.NodeNotPersisting {
			nodes = append(nodes, n.Node)
		}
	}
	return nodes
}

// checkCertificates refuses a rolling restart or upgrade while an engine has a bad certificate.
// Replication would stop, because a restart makes it reconnect and verify that certificate.
func checkCertificates(status client.Status, work deploy.Rolling) error {
	var nodes []string
	for _, p := range status.ClientProblems {
		if p.Kind == rebalance.ProblemCertificate && !p.IsManagement {
			nodes = lists.Union(nodes, p.Nodes)
		}
	}
	// A reboot or the operator's command may fix a single node's certificate, since that node is
	// restarted before the others. With two such nodes, one would still be broken after the first
	// restart.
	mayCure := len(nodes) == 1 && (work.Command != "" || work.Reboot)
	if len(nodes) == 0 || mayCure || len(status.Members) == 1 {
		return nil
	}
	return fmt.Errorf("no new connection can verify the engine's certificate on %s, so replication would stop after the first machine. "+
		"Engines load a new certificate without a restart.\n%v", advice.And(nodes), advice.BadCertificates())
}
