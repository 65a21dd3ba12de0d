// Package handover is the part of a handover that runs on the stopping machine. Package healing has
// the leader's part.
//
// Whoever is about to stop an engine calls [Ask], which leaves a request in a [Mailbox]. The
// agent's [Relay] adds the request to its machine reports, which marks the node as stopping, and
// puts the leader's answers into the mailbox.
package handover

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// DefaultTimeout applies if the caller's context has no deadline.
	DefaultTimeout = time.Minute
	// Expiry is how long a node stays marked after its caller has stopped waiting. If the engine
	// still runs by then, the stop was called off.
	Expiry = time.Minute

	maxSilence   = 10 * time.Second
	pollInterval = 100 * time.Millisecond
)

type request = hoststat.Stop

// Answer is the leader's answer to the request with the same ID.
type Answer struct {
	ID string `json:"id"`
	// Final means that the engine may stop. Other answers only show that a leader is at work.
	Final bool `json:"final,omitempty"`
	// Problem says why the node has not left all its buckets.
	Problem string `json:"problem,omitempty"`
}

// delivery is an answer in a mailbox. At tells repeated answers apart.
type delivery struct {
	Answer
	At time.Time `json:"at"`
}

// Ask asks the leader to move the node's actives away, and waits until the engine may stop. An
// error says why the handover is incomplete; the engine may stop in that case too.
func Ask(ctx context.Context, box Mailbox) error {
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, DefaultTimeout)
		defer cancel()
	}
	r := request{ID: rand.Text()}
	r.Deadline, _ = ctx.Deadline()
	if err := put(box, RequestFile, r); err != nil {
		return fmt.Errorf("the handover can't be requested: %w", err)
	}
	err := await(ctx, box, r.ID)
	if get[request](box, RequestFile).ID != r.ID { // it was cleared or replaced
		return err
	}
	r.Deadline = time.Now()
	return errors.Join(err, put(box, RequestFile, r))
}

func await(ctx context.Context, box Mailbox, id string) error {
	var last delivery
	heard := time.Now()
	for timing.Sleep(ctx, pollInterval) {
		if next := get[delivery](box, AnswerFile); next.ID == id && (next.Final || !next.At.Equal(last.At)) {
			last = next
			heard = time.Now()
		}
		switch {
		case last.Final && last.Problem == "":
			return nil
		case last.Final:
			return errors.New(printable.Line(last.Problem))
		case time.Since(heard) >= maxSilence:
			return fmt.Errorf("no manager has answered for %v: there is no leader, the agent or the engine is down, "+
				"or the leader or the agent is older than 0.9", maxSilence)
		}
	}
	return fmt.Errorf("the handover is not complete: %w", context.Cause(ctx))
}
