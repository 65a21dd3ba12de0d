package bench

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

// moverResult is the result of one run of a mover.
type moverResult struct {
	cpuPerKiB float64 // nanoseconds
	frames    float64 // millions per second
	allocs    float64 // per frame
}

// values are the document sizes, each with the target for the relay's CPU time per byte, relative
// to io.Copy.
var values = []struct {
	size  int
	limit float64
}{
	{64, 1.6},
	{256, 1.6},
	{1 << 10, 1.6},
	{16 << 10, 1.6},
	{256 << 10, 1.3},
	{1 << 20, 1.15},
}

// volume is roughly how many bytes a mover moves per round: enough for the kernel to settle on its
// buffer sizes early.
const volume = 1 << 30

// move runs one mover on blocks of documents.
func move(t testing.TB, m mover, keys sides, value, blocks int, check bool) moverResult {
	t.Helper()
	var producerAddr string
	var sent, got uint32
	var bytes int64
	var took time.Duration
	producer := cast(t, "producer", value, blocks, check, keys.producer)
	producer.scanLine(&producerAddr)
	addr, usage := m.start(t, producerAddr, keys)
	consumer := cast(t, "consumer", addr, check, keys.consumer)
	consumer.scanLine(&bytes, &took, &got)
	used := usage()
	producer.scanLine(&sent)
	producer.wait()
	consumer.wait()
	b, frames := block(value)
	require.EqualValues(t, blocks*len(b), bytes)
	require.Equal(t, sent, got)
	n := float64(blocks * frames)
	return moverResult{
		cpuPerKiB: float64(used.cpu) / float64(bytes) * 1024,
		frames:    n / float64(took.Microseconds()+1),
		allocs:    float64(used.mallocs) / n,
	}
}

// Every mover delivers every byte.
func TestEveryMoverBenchmarkRuns(t *testing.T) {
	long.Only(t)
	for _, m := range ourMovers {
		for _, value := range []int{64, 256 << 10} {
			t.Run(fmt.Sprintf("%s/%d", m.name, value), func(t *testing.T) { move(t, m, inTheClear, value, 3, true) })
		}
		t.Run(m.name+"/TLS", func(t *testing.T) {
			keys := newKeyFile(t)
			move(t, m, sides{keys, keys}, 1<<10, 3, true)
		})
	}
}

// BenchmarkRelay measures the movers side by side: see the package documentation.
func BenchmarkRelay(b *testing.B) {
	contenders := movers()
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "value\tmover\tCPU ns/KiB\tover io.Copy\tby rounds\tM frames/s\tover io.Copy\tallocs/frame\ttarget")
	for _, v := range values {
		b.Run(fmt.Sprint(v.size), func(b *testing.B) {
			rounds := make([][]moverResult, len(contenders))
			blk, _ := block(v.size)
			for b.Loop() {
				begin := len(rounds[ourRelay])
				for i := range contenders {
					c := (begin + i) % len(contenders)
					rounds[c] = append(rounds[c], move(b, contenders[c], inTheClear, v.size, volume/len(blk), false))
				}
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(over(cpuOf(rounds[ourRelay]), cpuOf(rounds[ioCopy])), "cpu/io.Copy")
			for c, m := range contenders {
				fmt.Fprintln(w, throughputRow(v.size, v.limit, m.name, rounds[c], rounds[ioCopy], c == ourRelay))
			}
		})
	}
	must(w.Flush())
	fmt.Fprintf(os.Stdout, "\n%s\n", text.String())
}

func cpuOf(rounds []moverResult) float64 {
	return medianOf(rounds, func(m moverResult) float64 { return m.cpuPerKiB })
}

func framesOf(rounds []moverResult) float64 {
	return medianOf(rounds, func(m moverResult) float64 { return m.frames })
}

func medianOf(rounds []moverResult, figure func(moverResult) float64) float64 {
	var all []float64
	for _, m := range rounds {
		all = append(all, figure(m))
	}
	return median(all)
}

func throughputRow(value int, limit float64, name string, rounds, base []moverResult, ours bool) string {
	var single []float64
	for i, m := range rounds {
		single = append(single, over(m.cpuPerKiB, base[i].cpuPerKiB))
	}
	slices.Sort(single)
	ratio := over(cpuOf(rounds), cpuOf(base))
	verdict := ""
	if ours {
		verdict = fmt.Sprintf("<= %g  met", limit)
		if ratio > limit {
			verdict = fmt.Sprintf("<= %g  MISSED", limit)
		}
	}
	return fmt.Sprintf("%d\t%s\t%.1f\t%.2f\t%.2f (%.2f-%.2f)\t%.3f\t%.2f\t%.5f\t%s", value, name, cpuOf(rounds), ratio,
		median(single), single[0], single[len(single)-1], framesOf(rounds), over(framesOf(rounds), framesOf(base)),
		medianOf(rounds, func(m moverResult) float64 { return m.allocs }), verdict)
}
