package interop

import (
	"bufio"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/support/realtime"
)

var backupDocuments = flag.Int("backup-documents", 500, "the documents of 1 KiB in the smaller bucket of TestBackupSpeed")

// As in shearpin backup, four workers read streams or write batches.
const (
	speedWorkers  = 4
	speedBatch    = 512
	speedVBuckets = 64
	speedValue    = 1 << 10
	speedTimeout  = 30 * time.Minute
)

// TestBackupSpeed logs what a backup and a restore cost at two sizes, compared with a reader that
// discards the same streams and a writer of plain SETs. Those two run in the test's process, and
// like a restore, the writer waits for replicas and disks.
func TestBackupSpeed(t *testing.T) {
	bc := newBackupCluster(t, 2)
	bc.timeout = speedTimeout
	for _, documents := range []int{*backupDocuments, 10 * *backupDocuments} {
		source, target := fmt.Sprint("source", documents), fmt.Sprint("target", documents)
		for _, name := range []string{source, target} {
			bc.must("buckets", "create", name, "--vbuckets", fmt.Sprint(speedVBuckets), "--replicas", "1", "--quota", "2GiB")
		}
		report := func(what string, took, cpu time.Duration, more string) {
			t.Logf("%7d documents, %-17s %6.2f s, %6.1f MB/s, CPU %5.2f s%s",
				documents, what+":", took.Seconds(), float64(documents*speedValue)/1e6/took.Seconds(), cpu.Seconds(), more)
		}
		here := func(what string, work func()) {
			began, before := time.Now(), ownCPU(t)
			work()
			report(what, time.Since(began), ownCPU(t)-before, "")
		}
		command := func(what string, args ...string) backupResult {
			began := time.Now()
			run := bc.start("", args...)
			peak := watchMemory(run.cmd.Process.Pid)
			result, err := run.wait()
			require.NoError(t, err)
			state := run.cmd.ProcessState
			report(what, time.Since(began), state.UserTime()+state.SystemTime(), fmt.Sprintf(", peak memory %d MiB", peak()>>10))
			return result
		}
		client := kvclient.New(kvclient.Options{
			Bucket: source, Seeds: []string{bc.nodes[0].addr}, Credentials: kv.Credentials{User: user, Password: password},
		})
		t.Cleanup(client.Close)
		values := speedValues()
		here("plain SETs", func() {
			plainSets(t, client, documents, values)
			bc.awaitDisks(source)
		})
		here("discarding reader", func() { require.Equal(t, documents, discardStreams(t, client, source)) })
		require.Equal(t, documents, command("backup", "create", source, source).Changes)
		require.Equal(t, documents, command("restore", "restore", source, target).Restored)
		for _, name := range []string{source, target} {
			bc.must("buckets", "delete", name, "--yes")
		}
	}
}

// awaitDisks waits until both nodes have stored all changes. Each has a copy of every vbucket.
func (bc *backupCluster) awaitDisks(bucket string) {
	var nodes []*kv.Client
	for _, p := range bc.nodes {
		node, err := kv.Connect(bc.t.Context(), kv.Endpoint{
			Node: p.name, Addr: p.addr, Credentials: kv.Credentials{User: user, Password: password},
		}, bucket)
		require.NoError(bc.t, err)
		defer node.Close()
		nodes = append(nodes, node)
	}
	for vb := range uint16(speedVBuckets) {
		high := uint64(0)
		for _, node := range nodes {
			seqnos, err := node.VBucketSeqno(bc.t.Context(), vb)
			require.NoError(bc.t, err)
			high = max(high, seqnos.High)
		}
		for _, node := range nodes {
			bc.eventually("the writes are on disk", func() error { return node.SeqnoPersistence(bc.t.Context(), vb, high) })
		}
	}
}

func ownCPU(t *testing.T) time.Duration {
	var usage syscall.Rusage
	require.NoError(t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// watchMemory follows the peak resident memory of a process, in KiB. The figure in its exit status
// would include that of its parent.
func watchMemory(pid int) (peak func() int) {
	result := make(chan int)
	go func() {
		ticker := time.NewTicker(10 * time.Millisecond)
		defer ticker.Stop()
		for kib := 0; ; <-ticker.C {
			status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
			_, rest, _ := strings.Cut(string(status), "VmHWM:")
			if _, err := fmt.Sscan(rest, &kib); err != nil { // it has exited
				result <- kib
				return
			}
		}
	}()
	return func() int { return <-result }
}

// speedValues are JSON strings of hexadecimal digits, which compress to about half. There are too
// many for the compression to see one twice.
func speedValues() (values [][]byte) {
	noise, rng := make([]byte, speedValue/2-1), rand.NewChaCha8([32]byte{})
	for range 50_021 {
		_, _ = rng.Read(noise)
		values = append(values, fmt.Appendf(nil, `"%x"`, noise))
	}
	return values
}

func plainSets(t *testing.T, client *kvclient.Client, documents int, values [][]byte) {
	var group errgroup.Group
	group.SetLimit(speedWorkers)
	for first := 0; first < documents; first += speedBatch {
		group.Go(func() error {
			var open []mcbp.Packet
			for i := first; i < min(first+speedBatch, documents); i++ {
				open = append(open, mcbp.Packet{
					Opcode: mcbp.OpSet, Key: fmt.Append(nil, "k", i), Extras: make([]byte, 8), Value: values[i%len(values)],
				})
			}
			for len(open) > 0 {
				answers, err := client.Batch(t.Context(), open)
				if err != nil {
					return err
				}
				var refused []mcbp.Packet
				for at, answer := range answers {
					switch {
					case answer != nil && answer.Status() == mcbp.StatusSuccess:
					case answer != nil && answer.Status().Temporary():
						refused = append(refused, open[at])
					default:
						return fmt.Errorf("SET of %s: %v", open[at].Key, answer)
					}
				}
				if open = refused; len(open) > 0 { // a restore backs off too
					realtime.BackOff(50 * time.Millisecond)
				}
			}
			return nil
		})
	}
	require.NoError(t, group.Wait())
}

// discardStreams reads all vbuckets without flow control, and counts the documents.
func discardStreams(t *testing.T, client *kvclient.Client, bucket string) (documents int) {
	m, err := client.Map(t.Context())
	require.NoError(t, err)
	var group errgroup.Group
	counts := make([]int, speedWorkers)
	for worker := range speedWorkers {
		group.Go(func() error {
			addr := m.Addrs()[worker%2]
			conn, err := kv.OpenDCP(t.Context(), kv.Endpoint{
				Node: addr, Addr: addr, Credentials: kv.Credentials{User: user, Password: password},
			},
				kv.DCPOpen{Bucket: bucket, Name: fmt.Sprint("discard", worker), Role: kv.Producer})
			if err != nil {
				return err
			}
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(speedTimeout))
			in, request, turn := bufio.NewReaderSize(conn, 64<<10), mcbp.Control{Key: "enable_noop", Value: "true"}.Append(nil), 0
			for vb := range uint16(speedVBuckets) {
				if active, _ := m.Active(vb); active != addr {
					continue
				}
				if turn++; turn%2 != worker/2 {
					continue
				}
				_, err = conn.Write(
					mcbp.StreamRequest{VBucket: vb, End: mcbp.EndSeqnoForever, Flags: mcbp.StreamFlagToLatest}.Append(request))
				request = nil
				for op := mcbp.OpNoop; err == nil && op != mcbp.OpDCPStreamEnd; {
					var header mcbp.Frame
					if header, err = in.Peek(mcbp.HeaderLen); err == nil {
						if op = header.Opcode(); op == mcbp.OpDCPMutation {
							counts[worker]++
						}
						_, err = in.Discard(mcbp.HeaderLen + int(header.BodyLen()))
					}
				}
				if err != nil {
					return err
				}
			}
			return nil
		})
	}
	require.NoError(t, group.Wait())
	for _, count := range counts {
		documents += count
	}
	return documents
}
