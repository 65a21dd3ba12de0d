package nodeagent

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/remote/admission"
	"github.com/shearpin/shearpin/supervisor"
)

// setUpGate makes the agent keep applications out of a restarted engine, if it manages their users.
func (h *Host) setUpGate() {
	if h.SetUsers == nil || h.ClosesBucketsItself {
		return
	}
	h.gate = admission.NewGate(h.Own, h.SetUsers, h.Log.With("part", "gate"))
	h.users.apply, h.connections.BeforeLoad = h.gate.SetUsers, h.gate.BeforeLoad
	h.connections.AfterAdmission = func(ctx context.Context, bucket string) {
		h.gate.AfterAdmission(ctx, bucket)
		if h.AfterAdmission != nil {
			h.AfterAdmission(ctx, bucket)
		}
	}
}

// gateChildren returns the gate's process, if there is a gate. It has to stop after the processes
// that use the gate, because it closes the gate's connection.
func (h *Host) gateChildren() []supervisor.ChildSpec {
	if h.gate == nil {
		return nil
	}
	return []supervisor.ChildSpec{supervisor.Func("gate", h.gate.Run)}
}
