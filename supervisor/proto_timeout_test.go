//go:build !race

package supervisor_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/shearpin/shearpin/actors/actortest"
)

type heartbeat struct{}

func (heartbeat) NotInfluenceReceiveTimeout() {}

// Proto.Actor's timer races with such a message, with or without a supervisor, so the race detector
// doesn't run this row.
func TestMessageCanOptOutOfResettingReceiveTimeout(t *testing.T) {
	sameRow{want: "supervisor_test.heartbeat, ReceiveTimeout, later", story: func(s *subject) {
		s.do(func(c actor.Context) { c.SetReceiveTimeout(3 * time.Second) })
		for _, msg := range []any{heartbeat{}, "later"} {
			actortest.Elapse(2 * time.Second)
			s.Root.Send(s.pid, msg)
			synctest.Wait()
		}
	}}.compare(t)
}
