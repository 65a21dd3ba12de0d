package handover

import "time"

// Kind says whether the leader can prevent a stop that it considers unsafe for the cluster:
//
//   - [Certain]: it can't. The node still hands over as many vbuckets as it safely can.
//   - [Permission]: it can. Nothing moves, and the call waits or fails.
//   - [Advisory]: unknown. The node hands over as for Certain, but the answer reports the danger.
//
// The command "shearpin engine --hand-over" uses Permission by default, and Certain with the flag
// --certain or in systemd's ExecStop. In a pod the default is Advisory, because the command may be
// run by a preStop hook, which can't prevent the stop, or by a tool that can.
type Kind string

// The kinds of stop. Releases before 1.1 only know the first.
const (
	Certain    Kind = ""
	Advisory   Kind = "advisory"
	Permission Kind = "permission"
)

// Stop announces a clean stop of the engine, or asks for permission for one.
type Stop struct {
	ID string `json:"id"`
	// Deadline is when [Call.Ask] gives up waiting for the leader's answer. If Ask returns earlier,
	// it sets Deadline to the current time, to tell the leader that nobody is waiting.
	Deadline time.Time `json:"deadline"`
	// BySystemd means that systemd has already begun to stop the engine, so the stop will happen
	// even if the handover fails. The leader therefore always gives the node time to restart before
	// an automatic failover.
	BySystemd bool `json:"certain,omitempty"`
	// Kind says whether the leader can prevent the stop. It was added in release 1.1. With an older
	// agent or leader, every stop is treated as [Certain].
	Kind Kind `json:"kind,omitempty"`
}
