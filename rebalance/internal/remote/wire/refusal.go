package wire

import (
	"fmt"

	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
)

// The reasons why an agent refuses a request.
type (
	// WrongCluster means that the agent belongs to another cluster. Left means that the agent has
	// left the sender's cluster.
	WrongCluster struct {
		Node, Cluster string
		Left          bool `json:",omitempty"`
	}
	// WrongNode means that another node's agent was reached.
	WrongNode struct{ Wanted, Is string }
	// OldTerm means that another manager leads now.
	OldTerm struct{ Got, Current Term }
	// TermTaken means that another manager has the same term: there are two copies of the store.
	TermTaken struct{ Term Term }
	// AgentRestarted means that the request was for an earlier process of the agent.
	AgentRestarted struct{ Node, Was, Is string }
	// NoSession means that the session has ended.
	NoSession struct{ Session string }
	// Unrecorded means that the agent can't write the manager's term to disk. The agent has still
	// stopped obeying earlier managers. It answers this manager's queries, but refuses almost all
	// changes.
	Unrecorded struct{ Reason string }
	// TooLate means that the request could not start in time. It was not executed.
	TooLate struct{ Request string }
	// NoCommonProtocol means that manager and agent are too many releases apart.
	NoCommonProtocol struct{ Manager, Agent []int }
	// UnknownRequest means that the agent is too old to know the request.
	UnknownRequest struct{ Request string }
	// Gap means that events before First are no longer available.
	Gap struct{ First uint64 }
)

func (e *WrongCluster) Error() string {
	return fmt.Sprintf("the agent of %s belongs to the cluster with the uuid %s", e.Node, e.Cluster)
}

func (e *WrongNode) Error() string {
	return fmt.Sprintf("reached the agent of %s instead of the agent of %s", e.Is, e.Wanted)
}

func (e *OldTerm) Error() string {
	return fmt.Sprintf("another manager has taken over: this manager has term %v, the agent follows term %v", e.Got, e.Current)
}

func (e *TermTaken) Error() string {
	return fmt.Sprintf("another manager has the same term %v: two of them run on copies of one store", e.Term)
}

func (e *AgentRestarted) Error() string { return fmt.Sprintf("the agent of %s was restarted", e.Node) }

func (e *NoSession) Error() string { return "the manager's session with the agent has ended" }

func (e *Unrecorded) Error() string {
	return "the agent accepts no changes until it can write to its disk: " + e.Reason
}

func (e *TooLate) Error() string { return fmt.Sprintf("%s could not begin in time", e.Request) }

func (e *NoCommonProtocol) Error() string {
	return fmt.Sprintf("the manager speaks the protocols %v, the agent %v: upgrade the older one", e.Manager, e.Agent)
}

func (e *UnknownRequest) Error() string { return fmt.Sprintf("the agent is too old for %s", e.Request) }

func (e *Gap) Error() string { return fmt.Sprintf("events before number %d were lost", e.First) }

// Refusals returns the codecs for the errors with which an agent refuses a request, so that the
// manager can restore those errors with their types.
func Refusals() []errdata.Codec {
	return []errdata.Codec{
		errdata.Plain[*WrongCluster]("wrong_cluster"),
		errdata.Plain[*WrongNode]("wrong_node"),
		errdata.Plain[*OldTerm]("old_term"),
		errdata.Plain[*TermTaken]("term_taken"),
		errdata.Plain[*AgentRestarted]("agent_restarted"),
		errdata.Plain[*NoSession]("no_session"),
		errdata.Plain[*Unrecorded]("unrecorded"),
		errdata.Plain[*TooLate]("too_late"),
		errdata.Plain[*NoCommonProtocol]("no_common_protocol"),
		errdata.Plain[*UnknownRequest]("unknown_request"),
		errdata.Plain[*Gap]("gap"),
	}
}
