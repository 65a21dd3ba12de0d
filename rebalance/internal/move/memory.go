package move

import (
	"errors"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// While a bucket uses more than 96 % of its quota, an engine refuses new streams to all users but
// @ns_server: with "temporary failure" up to the quota, and with "no memory" above it. The shortage
// is usually temporary, so a move retries the request until the step's watchdog fires.

// refusal is a producer's last refusal of a stream. The field id identifies the refused request,
// and pause is the delay before the retry. Until then the request stays in [waits].open, so that
// the step doesn't end.
type refusal struct {
	id       int
	producer string
	err      error
	pause    time.Duration
}

// The delay before a refused request is retried starts at firstRepeat, and doubles up to
// lastRepeat.
const (
	firstRepeat = 100 * time.Millisecond
	lastRepeat  = 2 * time.Second
)

// shortOfMemory checks whether a command has failed because its producer refused the stream for
// lack of memory, so that it can be retried. If so, it returns the producer's name, and otherwise
// "".
//
// The consumer passes such a refusal on in its answer to ADD_STREAM, and only that answer counts.
// If a takeover fails at any later message, it has already begun, and must not be retried.
func shortOfMemory(command workercmd.Command, err error) string {
	var refused *dcp.StreamStatusError
	if !errors.As(err, &refused) || refused.Op != mcbp.OpDCPAddStream ||
		(refused.Status != mcbp.StatusNoMemory && refused.Status != mcbp.StatusTemporaryFailure) {
		return ""
	}
	switch c := command.(type) {
	case workercmd.SetStream:
		return c.Producer
	case workercmd.OpenStreams:
		return c.Streams[refused.VB]
	case workercmd.Takeover:
		return c.Producer
	}
	return ""
}

// postpone schedules the next attempt of a refused request. It doesn't reset the step's timeout, so
// a move that keeps being refused eventually fails.
func (m *Machine) postpone(id int, consumer, producer string, err error) []Effect {
	if m.stopping {
		return m.fail(Failure{Why: Stopped})
	}
	pause := min(max(2*m.waits.refusals[consumer].pause, firstRepeat), lastRepeat)
	m.waits.refusals[consumer] = refusal{id, producer, err, pause}
	return []Effect{m.timer(Repeat, consumer, pause)}
}

// repeat sends a consumer's refused request again.
func (m *Machine) repeat(consumer string) []Effect {
	id := m.waits.refusals[consumer].id
	r, open := m.waits.open[id]
	if !open {
		return nil
	}
	delete(m.waits.open, id)
	// The request is about to open a new stream, so forget that an earlier stream has ended.
	delete(m.lost, consumer)
	delete(m.reopen, consumer)
	return []Effect{m.ask(consumer, r.command)}
}

// isPostponed reports whether a refused request is waiting to be repeated.
func (w *waits) isPostponed() bool {
	for _, refused := range w.refusals {
		if _, open := w.open[refused.id]; open {
			return true
		}
	}
	return false
}
