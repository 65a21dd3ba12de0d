package orchestrator

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// This file schedules [Parts].ConfirmTTLs, which runs beside all other operations.

type (
	ttlsModified struct{}
	ttlsChecked  struct{ again bool }
)

// ttlRetryInterval is the time between two calls of ConfirmTTLs if the first has asked for another.
const ttlRetryInterval = 200 * time.Millisecond

// TTLsModified must be called when a collection's maximum TTL has changed. It doesn't wait.
func (c *Control) TTLsModified() { c.orchestrator().Send(ttlsModified{}) }

func (o *orchestrator) confirmTTLs(c *actors.Context) {
	if !o.confirmingTTLs {
		o.confirmingTTLs = true
		c.Go(func(ctx context.Context) any { return ttlsChecked{again: o.ConfirmTTLs(ctx)} })
	}
}
