package nodeadmin

import (
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestAnErrorNamesADeadNodeOnceAndOmitsTheConsequences(t *testing.T) {
	dial := &net.OpError{
		Op: "dial", Net: "tcp", Addr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1},
		Err: os.NewSyscallError("connect", syscall.ECONNREFUSED),
	}
	refused := &kv.ConnectError{Node: "n1", Addr: "127.0.0.1:1", Step: kv.StepDial, Err: dial}
	query := &cluster.NodesError{Doing: "query", Failed: []*cluster.NodeError{{Node: "n1", Err: refused}}}
	down := &cluster.NodeDownError{
		Node: "n1", Reason: "nothing listens", Err: &cluster.JanitorError{Bucket: "orders", Errs: []error{query, io.EOF}},
	}
	trial := *refused
	trial.Node = "n1@127.0.0.1:1"
	silentAgent := &cluster.AgentError{Node: "n1@x", Problem: "does not answer", Err: dial}
	for want, err := range map[string]error{
		"asking: dial tcp 127.0.0.1:1: connect: connection refused": fmt.Errorf("asking: %w", dial),
		"connecting to n1 (127.0.0.1:1): connection refused": unreachableError("n1",
			&cluster.NodeError{Node: trial.Node, Err: &trial}),
		"the agent of node n1 does not answer: dial tcp 127.0.0.1:1: connect: connection refused": unreachableError("n1", silentAgent),
		"query failed: connecting to n1 (127.0.0.1:1): connection refused":                        query,
		`rebalance of "orders" aborted: node n1 is down: nothing listens`: &cluster.RebalanceError{
			Bucket: "orders", Err: down,
		},
		"node n1 is down: nothing listens": &cluster.NodeNotReadyError{
			Node: "n1", Missing: down,
		},
	} {
		require.EqualError(t, err, want)
		assert.Equal(t, want, strings.Join(cluster.Causes(err), ": "))
		assert.ErrorIs(t, err, syscall.ECONNREFUSED)
	}
}
