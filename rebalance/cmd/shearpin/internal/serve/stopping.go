package serve

import (
	"context"
	"errors"
	"net/http"

	"github.com/shearpin/shearpin/rebalance/client"
)

// blameStop returns the error to send for a request that has failed. If the manager has stopped or
// lost its store meanwhile, the failure says nothing about the request: its change may be in the
// store, and the next leader then completes it. The client gets [client.CodeClosing] instead.
func (m *Manager) blameStop(err error) error {
	isStopping := m.life.Err() != nil || m.steppingDown.Load() || (isClosed(m.leads) && m.isStoreLost())
	if err == nil || !isStopping || errors.As(err, new(*client.Problem)) {
		return err
	}
	return &client.Problem{
		Code: client.CodeClosing,
		Text: "the manager stopped leading before it could answer, so the request may or may not have been carried out",
	}
}

// blamingStop applies [Manager.blameStop] to the errors of a handler.
func (m *Manager) blamingStop(job jsonHandler) jsonHandler {
	do := job.do
	job.do = func(ctx context.Context, r *http.Request) (any, error) {
		out, err := do(ctx, r)
		return out, m.blameStop(err)
	}
	return job
}
