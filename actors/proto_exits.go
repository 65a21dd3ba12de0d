package actors

import (
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
)

// ExitReasons is the ID of an actor in each ActorSystem that is used with this package. It is for
// programs on other machines: send it an *actor.PID as a request, and it answers with the result of
// [ExitReason]. A remote caller receives the reason as a *wrapperspb.StringValue.
const ExitReasons = "shearpin/exits"

// maxRecentExits is how many exit reasons each ActorSystem remembers.
const maxRecentExits = 4096

// ExitReason returns why a process has exited, for use by a watcher that has received Terminated.
// For a registered name, it reports on the last process that had the name. It returns nil if the
// reason is unknown: the process is alive, it is an ordinary actor, or thousands of others have
// exited since.
func ExitReason(system *actor.ActorSystem, pid *actor.PID) error {
	if pid == nil || !isLocal(system, pid) {
		return nil
	}
	process, _ := system.ProcessRegistry.GetLocal(pid.Id)
	if a, ok := process.(*adapter); ok {
		return a.process.Reason()
	}
	s := sharedIn(system)
	s.mu.Lock()
	defer s.mu.Unlock()
	if i, known := s.places[pid.Id]; known {
		return s.exits[i].reason
	}
	return nil
}

// sharedState is the state that is common to every [System] that uses the same Proto.Actor
// ActorSystem. To avoid a global variable, it is stored as an entry in the ActorSystem's process
// registry.
type sharedState struct {
	system   *actor.ActorSystem
	lastID   atomic.Uint64
	journals journalClaims

	mu sync.Mutex
	// exits is a ring buffer. Once it is full, next is the index of its oldest entry. places maps
	// each actor ID to its newest entry.
	exits  []recordedExit
	next   int
	places map[string]int
}

type recordedExit struct {
	id     string
	reason error
}

func sharedIn(system *actor.ActorSystem) *sharedState {
	process, found := system.ProcessRegistry.GetLocal(ExitReasons)
	if !found {
		s := &sharedState{system: system, places: map[string]int{}}
		s.journals.byName, s.journals.byKey = map[string]map[*journalClaim]bool{}, map[string]keyUse{}
		system.ProcessRegistry.Add(s, ExitReasons)
		process, _ = system.ProcessRegistry.GetLocal(ExitReasons) // another system may have been faster
	}
	return process.(*sharedState)
}

// nextID returns an unused actor ID. It leaves the registry's counter alone, because that decides
// the IDs of the program's own actors. Ours contain an underscore and the registry's don't, so they
// can't collide.
func (s *sharedState) nextID() string { return "$_" + strconv.FormatUint(s.lastID.Add(1), 10) }

func (s *sharedState) record(id string, reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.exits) < maxRecentExits {
		s.exits = append(s.exits, recordedExit{})
	} else if oldest := s.exits[s.next].id; s.places[oldest] == s.next {
		delete(s.places, oldest)
	}
	s.exits[s.next], s.places[id] = recordedExit{id, reason}, s.next
	s.next = (s.next + 1) % maxRecentExits
}

// SendUserMessage implements actor.Process.
func (s *sharedState) SendUserMessage(to *actor.PID, message any) {
	_, msg, sender := actor.UnwrapEnvelope(message)
	if pid, ok := msg.(*actor.PID); ok && sender != nil {
		if reason := ExitReason(s.system, pid); reason != nil {
			respond(s.system, sender, reason)
			return
		}
	}
	s.system.DeadLetter.SendUserMessage(to, message)
}

// SendSystemMessage and Stop implement actor.Process. They do nothing, because this actor never
// terminates.
func (*sharedState) SendSystemMessage(*actor.PID, any) {}
func (*sharedState) Stop(*actor.PID)                   {}
