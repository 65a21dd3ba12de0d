package handover

import "time"

// Kind says whether a stop of the engine can be called off if the leader finds it unsafe for the
// cluster:
//
//   - [Certain]: the stop happens regardless. The node hands over as many vbuckets as it safely
//     can.
//   - [Permission]: the stop only happens if the leader agrees. While the leader objects, no
//     vbuckets move.
//   - [Advisory]: the stop may happen regardless. It is handled like Certain, but the leader
//     reports the danger.
//
// The command "shearpin engine --hand-over" defaults to Permission. It uses Certain with --certain
// or in systemd's ExecStop. In a pod it defaults to Advisory, because it may be running as a
// preStop hook, which can't prevent the stop.
type Kind string

// The kinds of stop.
const (
	Certain    Kind = ""
	Advisory   Kind = "advisory"
	Permission Kind = "permission"
)

// Stop announces a clean stop of the engine, or asks for permission for one.
type Stop struct {
	ID string `json:"id"`
	// Deadline is when [Call.Ask] gives up waiting for the leader's answer. If Ask returns earlier,
	// it sets Deadline to the current time, to tell the leader that nobody is waiting. It may also
	// put the deadline off: see [DefaultTimeout].
	Deadline time.Time `json:"deadline"`
	// BySystemd means that systemd has already begun to stop the engine. The leader then treats the
	// coming outage as a planned restart even if the handover fails, and delays an automatic
	// failover.
	BySystemd bool `json:"certain,omitempty"`
	// Kind says whether the leader can prevent the stop.
	Kind Kind `json:"kind,omitempty"`
}
