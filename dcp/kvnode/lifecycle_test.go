package kvnode_test

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

func loopback(t *testing.T) net.Listener {
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	return l
}

func TestNodeServesOnProvidedListener(t *testing.T) {
	l := loopback(t)
	n := startNode(t, "n0", func(o *kvnode.Options) { o.Listener = l })
	require.Equal(t, l.Addr().String(), n.Addr())
	login(t, n).setVBucket(1, mcbp.VBucketActive)
	require.NoError(t, n.Stop())
	require.NoError(t, n.Restart())
	require.NoError(t, n.CreateBucket(testBucket, 4))
	login(t, n)
	require.NoError(t, n.Close())
	require.ErrorIs(t, l.Close(), net.ErrClosed, "it is the node's to close")
}

func TestANodeThatCannotStartClosesItsListener(t *testing.T) {
	for name, opts := range map[string]kvnode.Options{
		"cannot be combined with a Listener": {Name: "n0", Addr: "127.0.0.1:1"},
		"invalid timeout":                    {Name: "n0", IdleTimeout: -1},
		"not a directory":                    {Name: "n0", Dir: "/dev/null"},
		"Options.Name is missing":            {},
	} {
		l := loopback(t)
		opts.Listener = l
		_, err := kvnode.Start(opts)
		require.ErrorContains(t, err, name)
		require.ErrorIs(t, l.Close(), net.ErrClosed, name)
	}
}

// storm sends a node all kinds of requests that involve its disk, over connections that break
// whenever the node goes down.
func storm(t *testing.T, n *kvnode.Node, number uint64, stop <-chan struct{}) {
	rng := rand.New(rand.NewPCG(number, 0))
	name := func() []byte { return []byte(fmt.Sprint("bucket-", rng.IntN(3))) }
	for {
		c, err := dial(t, n.Addr())
		for err == nil {
			p := &mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: name()}
			switch rng.IntN(12) {
			case 0:
				p = &mcbp.Packet{Opcode: mcbp.OpCreateBucket, Key: name(), Value: []byte("ep.so\x00max_vbuckets=8")}
			case 1:
				p = &mcbp.Packet{Opcode: mcbp.OpDeleteBucket, Key: name()}
			case 2:
				p = &mcbp.Packet{Opcode: mcbp.OpDelVBucket, Value: []byte("async=0")}
			case 3, 4:
				p = &mcbp.Packet{Opcode: mcbp.OpSetVBucket, Extras: []byte{byte(1 + rng.IntN(4))}}
			case 5:
				p = &mcbp.Packet{Opcode: mcbp.OpSeqnoPersistence, Extras: []byte{0, 0, 0, 0, 0, 0, 0, byte(rng.IntN(9))}}
			case 6, 7, 8, 9:
				p = setPacket(0, fmt.Sprint(rng.IntN(5)), "v")
			}
			p.VBucket = uint16(rng.IntN(8))
			if _, err = c.socket.Write(p.Frame()); err == nil {
				_, err = c.tryRead()
			}
			select {
			case <-stop:
				c.socket.Close()
				return
			default:
			}
		}
		if c.socket != nil {
			c.socket.Close()
		}
		select {
		case <-stop:
			return
		default:
		}
	}
}

// A node can go down and come up whatever its clients are doing, and a bucket then either exists or
// does not.
func TestANodeRestartsUnderHeavyLoad(t *testing.T) {
	long.Only(t)
	n, err := kvnode.Start(kvnode.Options{Name: "n0", Dir: t.TempDir(), DiskNoSync: true, PersistenceTimeout: 10 * time.Millisecond})
	require.NoError(t, err)
	stop := make(chan struct{})
	var clients sync.WaitGroup
	for i := range uint64(6) {
		clients.Go(func() { storm(t, n, i, stop) })
	}
	rates := []int64{0, 100 << 10, kvnode.DiskStalled}
	for i := range 20 {
		n.SetDiskRate(rates[i%len(rates)])
		c, err := dial(t, n.Addr())
		require.NoError(t, err)
		for range 50 { // let the others make progress
			c.ok(&mcbp.Packet{Opcode: mcbp.OpNoop})
		}
		c.socket.Close()
		if i%3 == 0 {
			require.NoError(t, n.Stop())
		} else {
			n.Kill()
		}
		require.NoError(t, n.Restart())
		n.SetDiskRate(0)
		if i%2 == 0 {
			require.NoError(t, n.Warm(t.Context()))
		}
	}
	close(stop)
	require.NoError(t, n.Close())
	clients.Wait()
}

// processDir is the environment variable that turns this test binary into a node with that
// directory. The node prints its address and runs until its input ends or it is killed.
const processDir = "SHEARPIN_TEST_KVNODE_DIR"

func beNode(dir string) error {
	n, err := kvnode.Start(kvnode.Options{Name: "n0", Dir: dir})
	if err != nil {
		return err
	}
	fmt.Fprintln(os.Stdout, n.Addr())
	_, _ = bufio.NewReader(os.Stdin).ReadString(0)
	return n.Close()
}

// process is a node running as a separate process.
type process struct {
	cmd  *exec.Cmd
	addr string
}

func startProcess(t *testing.T, dir string) *process {
	t.Helper()
	p := &process{cmd: exec.CommandContext(t.Context(), os.Args[0])}
	p.cmd.Env = append(os.Environ(), processDir+"="+dir)
	p.cmd.Stderr = os.Stderr
	_, err := p.cmd.StdinPipe()
	require.NoError(t, err)
	out, err := p.cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, p.cmd.Start())
	t.Cleanup(p.kill)
	line, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	p.addr = strings.TrimSpace(line)
	return p
}

func (p *process) kill() {
	if p.cmd.ProcessState == nil {
		_ = p.cmd.Process.Kill()
		_ = p.cmd.Wait()
	}
}

// If a process is killed while it writes, the next one finds everything that was reported as
// persisted.
func TestKilledProcessKeepsPersistedData(t *testing.T) {
	long.Only(t)
	dir := t.TempDir()
	durable := map[string]uint64{} // the seqno of each key
	for round := range 3 {
		p := startProcess(t, dir)
		c, err := dial(t, p.addr)
		require.NoError(t, err)
		if round == 0 {
			c.ok(&mcbp.Packet{Opcode: mcbp.OpCreateBucket, Key: []byte(testBucket), Value: []byte("ep.so\x00max_vbuckets=8")})
		}
		c.choose(testBucket)
		eventually(t, "warm", func() bool {
			pairs, _ := c.stats("warmup")
			return pairs["ep_warmup_thread"] == "complete"
		})
		if round == 0 {
			c.setVBucket(7, mcbp.VBucketActive)
		}
		assert.Len(t, c.failoverLog(7), 1+round, "one entry more after each kill")
		high := statUint(t, c, "vbucket-seqno", 7, "high_seqno")
		for key, seqno := range durable {
			require.Equal(t, mcbp.StatusSuccess, c.get(7, key).Status(), "round %d, key %s of seqno %d", round, key, seqno)
			require.GreaterOrEqual(t, high, seqno)
		}
		if round == 0 {
			_, err = kvnode.Start(kvnode.Options{Name: "n1", Dir: dir})
			require.ErrorIs(t, err, kvnode.ErrDirectoryInUse)
		}

		ask := func(p *mcbp.Packet) mcbp.Frame {
			c.write(p.Frame())
			return c.read()
		}
		for range 20 {
			high++
			key := fmt.Sprint("k", high)
			require.Equal(t, mcbp.StatusSuccess, ask(setPacket(7, key, "v")).Status())
			durable[key] = high
		}
		extras := binary.BigEndian.AppendUint64(nil, high)
		require.Equal(t, mcbp.StatusSuccess, ask(&mcbp.Packet{Opcode: mcbp.OpSeqnoPersistence, VBucket: 7, Extras: extras}).Status())
		for i := range 10 { // nobody reads the answers
			c.write(setPacket(7, fmt.Sprint("more", i), "v").Frame())
		}
		p.kill()
		c.socket.Close()
	}
}

// After a restart, real engines have no bucket until it is created; then its vbuckets have their
// former states, including actives.
func TestAnOnDemandBucketReloadsItsStatesAndRefusesWrites(t *testing.T) {
	n := startNode(t, "n0", onDisks(t), func(o *kvnode.Options) { o.BucketsOnDemand = true })
	c := login(t, n)
	c.setVBucket(1, mcbp.VBucketActive)
	c.setVBucket(2, mcbp.VBucketReplica)
	c.set(1, "key", "value")
	degraded := func() string {
		pairs, _ := c.stats("")
		return pairs["ep_degraded_mode"]
	}
	assert.Equal(t, "false", degraded())
	require.NoError(t, n.Stop())
	require.NoError(t, n.Restart())

	c = enter(t, n)
	choose := &mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: []byte(testBucket)}
	assert.Equal(t, mcbp.StatusKeyNotFound, c.do(choose).Status())
	create := &mcbp.Packet{
		Opcode: mcbp.OpCreateBucket, Key: []byte(testBucket), Value: []byte("ep.so\x00max_vbuckets=1024;data_traffic_enabled=false"),
	}
	c.ok(create)
	assert.Equal(t, mcbp.StatusKeyExists, c.do(create).Status())
	require.NoError(t, n.Warm(t.Context()))
	c.ok(choose)
	assert.Equal(t, "true", degraded())
	states, _ := c.stats("vbucket")
	assert.Equal(t, map[string]string{"vb_1": "active", "vb_2": "replica"}, states)
	assert.Equal(t, mcbp.StatusTemporaryFailure, c.trySet(1))
	assert.Equal(t, mcbp.StatusSuccess, c.get(1, "key").Status())
	c.ok(&mcbp.Packet{Opcode: mcbp.OpEnableTraffic})
	assert.Equal(t, mcbp.StatusSuccess, c.trySet(1))
}
