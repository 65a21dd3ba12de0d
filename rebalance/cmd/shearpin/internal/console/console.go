// Package console prints human-readable output: tables, summaries, and progress as a bar on a
// terminal or as plain lines elsewhere.
package console

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Console writes to one destination. It is a [demo.Reporter].
type Console struct {
	mu  sync.Mutex
	out io.Writer
	// terminal means that lines of out can be redrawn.
	terminal bool
	bar      *progressbar.ProgressBar
	// columns is how wide the terminal is. A longer line could not be redrawn.
	columns func() int
}

// New returns a console that writes to out. terminal says whether out is a terminal.
func New(out io.Writer, terminal bool) *Console {
	return &Console{out: out, terminal: terminal, columns: func() int { return columnsOf(out) }}
}

// defaultColumns is the width assumed for terminals that do not report theirs.
const defaultColumns = 80

func columnsOf(out io.Writer) int {
	if f, ok := out.(*os.File); ok {
		if columns, _, err := term.GetSize(int(f.Fd())); err == nil && columns > 0 {
			return columns
		}
	}
	return defaultColumns
}

const (
	widestBar, narrowestBar = 30, 4
	// barFrameWidth is the width that a progress line needs for its percentage, frame and spaces.
	// countWidth is the width that it needs for a large item count and the timings.
	barFrameWidth, countWidth = 12, 32
)

// Step writes one line.
func (c *Console) Step(text string) { c.write(text + "\n") }

// write prints text with terminal control characters escaped.
func (c *Console) write(text string) {
	c.withoutBar(func() { fmt.Fprint(c.out, printable.Text(text)) })
}

// SharingScreen wraps another writer that may end up on the same screen, such as that of the log,
// so that its lines do not break the progress bar.
func (c *Console) SharingScreen(w io.Writer) io.Writer { return &sharedScreen{c, w} }

type sharedScreen struct {
	console *Console
	w       io.Writer
}

func (s *sharedScreen) Write(p []byte) (n int, err error) {
	s.console.withoutBar(func() { n, err = s.w.Write(p) })
	return n, err
}

// withoutBar hides the bar while write runs.
func (c *Console) withoutBar(write func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.bar == nil {
		write()
		return
	}
	// Errors from the screen are ignored, here and below, so that they don't stop the work.
	_ = c.bar.Clear()
	write()
	_ = c.bar.RenderBlank()
}

// truncate shortens a text to width characters.
func truncate(text string, width int) string {
	if runes := []rune(text); len(runes) > max(width, 1) {
		return string(runes[:max(width, 1)-1]) + "…"
	}
	return text
}

// Begin starts a task.
func (c *Console) Begin(text string, total int) demo.Task {
	if !c.terminal || total <= 0 {
		c.Step(fmt.Sprintf("%s: 0 of %d", text, total))
		return &task{console: c, text: text, total: total, next: linesEvery}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	label, columns := fmt.Sprintf("%-24s", text), c.columns()
	left := columns - utf8.RuneCountInString(label) - barFrameWidth
	counted := left >= countWidth+narrowestBar
	if counted {
		left -= countWidth
	}
	options := []progressbar.Option{
		progressbar.OptionSetDescription(truncate(label, columns-barFrameWidth-narrowestBar)), progressbar.OptionSetPredictTime(counted),
		progressbar.OptionSetElapsedTime(counted),
	}
	if counted {
		options = append(options, progressbar.OptionShowCount())
	}
	return &task{console: c, bar: c.startBar(total, left, options...), text: text, total: total, began: time.Now()}
}

// startBar shows a bar of about this width until endBar. The caller holds mu.
func (c *Console) startBar(total, width int, options ...progressbar.Option) *progressbar.ProgressBar {
	c.bar = progressbar.NewOptions(total, append(options,
		progressbar.OptionSetWriter(c.out),
		progressbar.OptionSetWidth(min(max(width, narrowestBar), widestBar)),
		progressbar.OptionThrottle(50*time.Millisecond),
		progressbar.OptionClearOnFinish(),
		progressbar.OptionSetRenderBlankState(true),
	)...)
	return c.bar
}

func (c *Console) endBar() {
	_ = c.bar.Clear()
	c.bar = nil
}

// linesEvery is the interval, in percent, at which progress lines are printed when there is no bar.
const linesEvery = 20

// task is shown as a progress bar, or as lines if the output cannot be redrawn.
type task struct {
	console     *Console
	bar         *progressbar.ProgressBar
	text        string
	total, done int
	began       time.Time
	// next is the percentage at which the next line is due.
	next int
}

func (t *task) Set(done int) {
	t.done = min(done, t.total)
	if t.bar != nil {
		t.console.mu.Lock()
		defer t.console.mu.Unlock()
		// The bar disappears when it is full, which must not happen before End.
		if t.done < t.total {
			_ = t.bar.Set(t.done)
		}
		return
	}
	percent := 100
	if t.total > 0 {
		percent = t.done * 100 / t.total
	}
	if percent >= t.next && percent < 100 {
		t.console.Step(fmt.Sprintf("%s: %d %% (%d of %d)", t.text, percent, t.done, t.total))
		t.next = percent - percent%linesEvery + linesEvery
	}
}

func (t *task) End() {
	if t.bar == nil {
		t.console.Step(fmt.Sprintf("%s: %d of %d", t.text, t.done, t.total))
		return
	}
	t.console.mu.Lock()
	defer t.console.mu.Unlock()
	t.console.endBar()
	fmt.Fprintf(t.console.out, "%s: %d of %d in %.1f s\n", t.text, t.done, t.total, time.Since(t.began).Seconds())
}

func (c *Console) lines(all []string) {
	for _, line := range all {
		c.Step(line)
	}
}

func (c *Console) list(lines []string) {
	for _, line := range lines {
		c.Step("  " + line)
	}
}

// Because returns a line for each cause, outermost first, each indented below the one that it
// explains.
func Because(causes []string) []string {
	lines := make([]string, len(causes))
	for depth, cause := range causes {
		if depth > 0 {
			cause = strings.Repeat("  ", depth-1) + "└ because " + cause
		}
		lines[depth] = cause
	}
	return lines
}
