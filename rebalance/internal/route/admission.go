package route

import (
	"context"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// ErrNotAdmitted means that a node's copies may be outdated, as they are after a restart until a
// manager has checked them.
var ErrNotAdmitted = errors.New("the engine doesn't admit clients yet: no manager has checked its copies since it restarted, " +
	"or its traffic is disabled")

// AwaitAdmission makes the client treat a node as unavailable until it admits clients. Engines
// serve reads and deletes before that, and don't keep every user out. Call it before the first
// request.
func (c *Client) AwaitAdmission() { c.awaitsAdmission = true }

// checkAdmission is called once for each connection, which is enough, because a restart breaks the
// connection.
func (c *Client) checkAdmission(ctx context.Context, session *session, node *kv.Client, addr string) error {
	if !c.awaitsAdmission {
		return nil
	}
	stats, err := stat.Read(ctx, node, "", stat.Degraded)
	isClosed := stats.RefusesClients()
	if err == nil && !isClosed && session.wasClosed.Load() {
		// The node's agent restores the right to read a moment after the admission.
		_, refusal := node.Get(ctx, 0, "shearpin-admission")
		isClosed = errors.Is(refusal, mcbp.StatusNoAccess)
	}
	session.wasClosed.Store(isClosed)
	switch {
	case errors.Is(err, mcbp.StatusNoAccess):
		return nil // an application's user can't read statistics, but the agent keeps it out anyway
	case isClosed, errors.As(err, new(*kv.StatusError)): // the caller would mistake a status for its own answer
		return fmt.Errorf("%s: %w", addr, ErrNotAdmitted)
	}
	return err
}
