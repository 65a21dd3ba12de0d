package handover

import "time"

// Kind says what the caller does with the leader's answer. There are three kinds of stop:
//
//   - [Certain]: the engine stops whatever the answer is. If the cluster can't spare the machine,
//     the node still hands over what it safely can.
//   - [Permission]: the engine only stops if the call succeeds. If the cluster can't spare the
//     machine, nothing moves, and the call waits or fails.
//   - [Advisory]: the caller may or may not obey the answer. The node hands over as for a certain
//     stop. But if the cluster can't spare the machine, the answer reports a problem.
//
// The command "shearpin engine --hand-over" asks for permission, unless it has the flag --certain
// or runs in systemd's ExecStop. In a pod, the command can't distinguish a preStop hook from a
// patching tool, so without a flag its stop is advisory.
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
	// Deadline is when the caller gives up waiting for the leader's answer. If the call ends
	// earlier, the deadline is moved to the time when the call ended.
	Deadline time.Time `json:"deadline"`
	// BySystemd means that systemd has already begun to stop the engine. The leader then gives the
	// node time to restart before it fails the node over, even if none of the node's actives could
	// be moved away first.
	BySystemd bool `json:"certain,omitempty"`
	// Kind was added in release 1.1. Older agents don't pass it on, and older leaders ignore it.
	// With such a release, every stop is treated as [Certain]: the leader assumes that the engine
	// stops whatever the answer is.
	Kind Kind `json:"kind,omitempty"`
}
