package handover

import "time"

// Kind says what the caller does with the leader's answer. There are three kinds of stop:
//
//	            The engine stops    If the cluster can't spare the machine
//	Certain     in any case         the node hands over what it safely can
//	Advisory    perhaps             likewise, but the answer has a problem
//	Permission  only on success     nothing moves, and the call waits or fails
//
// The command asks for permission, unless it has --certain or runs in ExecStop. In a pod it can't
// tell a preStop hook from a patching tool, so without a flag its stop is advisory.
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
	// Deadline is when the caller gives up waiting for the leader's answer. Once the wait is over,
	// it is the end of the wait.
	Deadline time.Time `json:"deadline"`
	// BySystemd means that systemd has begun to stop the engine. That delays the node's failover,
	// even if nothing is handed over.
	BySystemd bool `json:"certain,omitempty"`
	// Kind came with 1.1. Older agents drop it, and older leaders ignore it.
	Kind Kind `json:"kind,omitempty"`
}
