package remote

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	protoremote "github.com/asynkron/protoactor-go/remote"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/supervisor"
)

// With these variables, the test binary is the watcher.
const addressVariable, idVariable = "WATCHED_ADDRESS", "WATCHED_ID"

func TestMain(m *testing.M) {
	if address := os.Getenv(addressVariable); address != "" {
		watch(actor.NewPID(address, os.Getenv(idVariable)))
		return
	}
	m.Run()
}

func newSystem() *actor.ActorSystem {
	system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
	protoremote.NewRemote(system, protoremote.Configure("127.0.0.1", 0)).Start()
	return system
}

// watch prints the notifications about a process. It uses nothing of Shearpin but the ID of the
// actor that knows exit reasons.
func watch(replicator *actor.PID) {
	done := make(chan struct{})
	newSystem().Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		switch msg := c.Message().(type) {
		case *actor.Started:
			c.Request(replicator, wrapperspb.String("a request that it doesn't know"))
		case *actor.Touched:
			fmt.Fprintln(os.Stdout, "watching")
		case *actor.Terminated:
			fmt.Fprintln(os.Stdout, "terminated", msg.Who.Id)
			reason, err := c.RequestFuture(actor.NewPID(replicator.Address, actors.ExitReasons), msg.Who, time.Minute).Result()
			text, _ := reason.(*wrapperspb.StringValue)
			fmt.Fprintln(os.Stdout, "reason", text.GetValue(), err)
			close(done)
		case *wrapperspb.StringValue:
			fmt.Fprintln(os.Stdout, "answer", msg.GetValue())
			c.Watch(replicator)
			c.Request(replicator, &actor.Touch{}) // it arrives after the watch
		}
	}))
	<-done
}

func TestAnotherProcessWatchesAReplicator(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	system, replicators := newSystem(), make(chan *actors.PID, 1)
	system.EventStream.Subscribe(func(event any) {
		if e, ok := event.(supervisor.Event); ok && e.Kind == supervisor.ChildStarted && e.ID == "replicator" {
			select {
			case replicators <- e.PID:
			default:
			}
		}
	})
	var nodes []rebalance.Node
	for _, name := range []string{"n0", "n1"} {
		node, err := kvnode.Start(kvnode.Options{Name: name})
		require.NoError(t, err)
		defer node.Close()
		nodes = append(nodes, rebalance.Node{Name: name, Addr: node.Addr()})
	}
	cluster, err := rebalance.Open(ctx, rebalance.Config{Nodes: nodes, ActorSystem: system})
	require.NoError(t, err)
	defer func() { assert.NoError(t, cluster.Close(ctx)) }()
	require.NoError(t, cluster.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}))
	replicator := <-replicators

	watcher := exec.CommandContext(ctx, os.Args[0])
	watcher.Env = append(os.Environ(), addressVariable+"="+replicator.Actor().Address, idVariable+"="+replicator.Actor().Id)
	watcher.Stderr = os.Stderr
	out, err := watcher.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, watcher.Start())
	lines := bufio.NewScanner(out)
	expect := func(line string) {
		require.True(t, lines.Scan(), "the watcher has ended before %q", line)
		require.Equal(t, line, lines.Text())
	}
	expect("answer unexpected call")
	expect("watching")
	replicator.Kill()
	expect("terminated " + replicator.Actor().Id)
	expect("reason killed <nil>")
	require.NoError(t, watcher.Wait())
}
