package console

import (
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/schollz/progressbar/v3"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Moves shows the progress of a rebalance. On a terminal it draws a bar; elsewhere it prints a line
// for each new phase, and occasional lines in between.
type Moves struct {
	console *Console
	bar     *progressbar.ProgressBar
	// shown is the phase in the last line that was printed. next is the percentage at which another
	// line is due.
	shown string
	next  int
}

// perMille is the resolution of the bar.
const perMille = 1000

// Moves starts showing progress, until [Moves.End].
func (c *Console) Moves() *Moves {
	m := &Moves{console: c, next: linesEvery}
	if !c.terminal {
		return m
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	m.bar = c.startBar(perMille, m.width(), progressbar.OptionSetPredictTime(false), progressbar.OptionSetElapsedTime(false))
	return m
}

// width returns the width of the bar, which leaves most of the line for the text.
func (m *Moves) width() int { return min(max(m.console.columns()/5, narrowestBar), widestBar) }

// describeWithin summarises the progress of a rebalance in at most width characters. To make the
// text fit, it drops the item count, then the stage, then the throttle, and finally truncates what
// is left.
func describeWithin(p rebalance.Progress, width int) string {
	for _, shorten := range []func(){
		func() {}, func() { p.Items = rebalance.Amount{Known: rebalance.Uncounted} }, func() { p.Stage = "" }, func() { p.Throttle = nil },
	} {
		shorten()
		if text := describe(p); utf8.RuneCountInString(text) <= width {
			return text
		}
	}
	return truncate(describe(p), width)
}

// Show updates the progress.
func (m *Moves) Show(p rebalance.Progress) {
	if m.bar != nil {
		m.console.mu.Lock()
		defer m.console.mu.Unlock()
		width := m.console.columns() - barFrameWidth - m.width()
		m.bar.Describe(truncate(printable.Text(describeWithin(p, width)), width))
		// The bar disappears when it is full, which must not happen before End.
		_ = m.bar.Set(min(int(p.Fraction*perMille), perMille-1))
		return
	}
	about := fmt.Sprint(p.State, p.Stage, p.Bucket, p.Stuck != nil)
	percent := int(p.Fraction * 100)
	if about == m.shown && percent < m.next {
		return
	}
	m.shown, m.next = about, percent-percent%linesEvery+linesEvery
	m.console.Step(fmt.Sprintf("%3d %%  %s", percent, describe(p)))
}

// End removes the bar.
func (m *Moves) End() {
	if m.bar == nil {
		return
	}
	m.console.mu.Lock()
	defer m.console.mu.Unlock()
	m.console.endBar()
}

// roughDuration formats a duration without false precision: 36 days, 3h8m, 1m30s.
func roughDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%d days", d.Round(day)/day)
	case d >= time.Hour:
		return strings.TrimSuffix(d.Round(time.Minute).String(), "0s")
	}
	return d.Round(time.Second).String()
}

// describe summarises the progress in a few words.
func describe(p rebalance.Progress) string {
	var b strings.Builder
	if p.Bucket == "" {
		b.WriteString("starting")
	} else {
		b.WriteString(p.Bucket)
		if p.Buckets > 1 {
			fmt.Fprintf(&b, " (%d of %d)", p.BucketNumber, p.Buckets)
		}
	}
	if p.Stage != "" {
		fmt.Fprintf(&b, ", %s", p.Stage)
	}
	if p.MovesPlanned > 0 {
		fmt.Fprintf(&b, ", %d of %d moves", p.MovesDone, p.MovesPlanned)
	}
	if p.Items.Known != rebalance.Uncounted && p.Items.Total > 0 {
		fmt.Fprintf(&b, ", %d of %d documents", p.Items.Done, p.Items.Total)
	}
	if t := p.Throttle; t != nil && t.BytesPerSecond > 0 {
		fmt.Fprintf(&b, ", throttled to %s/s", printable.Size(t.BytesPerSecond))
	}
	if t := p.Throttle; t != nil && t.MovesPerNode > 0 {
		fmt.Fprintf(&b, ", throttled to %s per node", printable.Count(t.MovesPerNode, "move"))
	}
	if p.RemainingKnown && p.Remaining >= time.Second {
		fmt.Fprintf(&b, ", about %s left", roughDuration(p.Remaining))
	}
	if p.State != "" && p.State != rebalance.Rebalancing {
		fmt.Fprintf(&b, ", %s", p.State)
	}
	if s := p.Stuck; s != nil {
		fmt.Fprintf(&b, ", no progress since %s", printable.Stamp(s.Since))
		if len(s.Moves) > 0 {
			fmt.Fprintf(&b, " (vb %d: %s)", s.Moves[0].VB, stepOf(s.Moves[0]))
		}
	}
	return b.String()
}

// stepOf describes a move's current step, and what the move is waiting for.
func stepOf(m rebalance.MoveStatus) string {
	switch {
	case m.Step == "":
		return "starting"
	case m.WaitingFor == "":
		return string(m.Step)
	}
	return fmt.Sprintf("%s, waiting for %s", m.Step, m.WaitingFor)
}

// Report prints the outcome, and the chain of causes if it failed.
func (c *Console) Report(r *rebalance.Report) {
	var b strings.Builder
	fmt.Fprintf(&b, "Rebalance %s %s: %d of %d moves in %.2f s\n", r.ID, r.Outcome, r.Moves, r.MovesPlanned, float64(r.Took))
	for _, bucket := range r.Buckets {
		if len(bucket.Discarded) > 0 {
			fmt.Fprintf(&b, "  deleted diverged copies of %s: %s\n", bucket.Name, bucket.Discarded)
		}
		if vbs := lists.Ranges(bucket.InDoubt); vbs != nil {
			fmt.Fprintf(&b, "  vb %s of %s did not move as planned: %v\n", strings.Join(vbs, ", "), bucket.Name, rebalance.ErrCopiesInDoubt)
		}
		if bucket.Evicts > 0 && bucket.Moves > 0 {
			fmt.Fprintf(&b, "  %s evicts about %d documents to make room for the planned copies\n", bucket.Name, bucket.Evicts)
		}
	}
	for _, cause := range Because(r.Cause) {
		fmt.Fprintf(&b, "  %s\n", cause)
	}
	if by := r.StoppedBy; by != nil {
		fmt.Fprintf(&b, "  stopped by %s\n", whoAndWhy(by.Who, by.Reason))
	}
	c.write(b.String())
}
