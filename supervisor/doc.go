// Package supervisor keeps processes running the way OTP's supervisors do. A process can then be
// written for the normal case: when something goes wrong it crashes, and its supervisor starts a
// fresh one. docs/actors.md shows how to write a tree, and docs/otp.md maps OTP's features to this
// API.
//
// # A tree
//
// A [Spec] describes a supervisor, and a [ChildSpec] each of its children. [Worker], [Func],
// [Service] and [Sub] build the common kinds of ChildSpec:
//
//	spec := supervisor.Spec{
//		Name:     "replication",
//		Strategy: supervisor.OneForAll,
//		Children: []supervisor.ChildSpec{
//			supervisor.Worker("producer", newProducer),
//			supervisor.Worker("consumer", newConsumer, actors.WithName("consumer")),
//		},
//	}
//	err := supervisor.Run(ctx, spec)
//
// [Run] starts both children, in this order, and blocks for as long as the tree runs. If the
// consumer dies now, the producer is stopped, and both are started again; each is then a new
// incarnation with a new PID, under the same name. If this happens more often than [Spec.Intensity]
// times in [Spec.Period], restarting does not help: the supervisor stops its children and exits,
// with a [*GaveUpError] in its reason, and its own supervisor decides what to do. A supervisor is a
// process, so it can be another one's child, and [Tree] shows the whole tree at any time.
//
// When ctx ends, the children are stopped in the reverse order of their start. Each gets the time
// set by its [Shutdown] and is killed after that.
//
// To start a tree without blocking, pass [New] to [actors.System.Start]. That returns the top
// process, which the functions of this package take, and whose method Stop ends the tree.
//
// # Who is restarted
//
//	             permanent   transient                temporary
//	normal       restarted   stays down, spec kept    gone
//	shutdown     restarted   stays down, spec kept    gone
//	other        restarted   restarted                gone
//
// A panic always counts as "other". So does the error of a failed call or start, if the child
// returns that error: see [actors.IsNormal].
//
// The [Strategy] determines which siblings are restarted along with a child. To retry a failed
// restart, the supervisor sends itself a message, so it can answer requests between attempts. Each
// attempt counts as a restart. Under OneForAll a retry begins with the first child, under
// RestForOne with the child that failed. A [Backoff], which OTP does not have, delays restarts.
//
// # Dynamic children
//
// [StartChild] adds a child with an ID of its own to a running supervisor. For many children of one
// kind, such as one per connection or session, use SimpleOneForOne: the spec has one child, the
// template, and [StartChildWith] starts any number of children from it, each with an argument:
//
//	spec := supervisor.Spec{
//		Name:     "sessions",
//		Strategy: supervisor.SimpleOneForOne,
//		Children: []supervisor.ChildSpec{supervisor.Template("session", newSession)}, // func newSession(user string) actors.Process
//	}
//	pid, err := supervisor.StartChildWith(ctx, sup, "ada")
//
// Such children have no ID; [TerminateChild], [WhichChild] and [GetChildSpec] take the
// process instead.
//
// # Actors of Proto.Actor
//
// [Actor] turns any *actor.Props into a child. The actor then gets features that Proto.Actor lacks:
// RestForOne, ordered start and stop, a restart limit that escalates, a shutdown timeout, and its
// panic as the exit reason. [ActorTemplate] does the same for dynamic children, and gives each a
// name of its own.
//
// # What differs from OTP
//
//   - The zero value of Intensity means OTP's default of one restart; use [Never] for none.
//   - A start function returns a process or an error. There is no {ok, Pid, Extra}: in Go, a
//     closure can capture any extra result.
//   - While a supervisor waits for a child to stop, it still answers [WhichChildren],
//     [CountChildren] and [Tree]. Requests that make changes have to wait, as in OTP.
//   - A supervisor that gives up exits with reason Shutdown, as in OTP; here the reason also says
//     which child it gave up on, and why. The same goes for a failed start.
//   - A supervisor that is told to end in the middle of a restart does not finish the
//     restart first.
//   - A dynamic child is not restarted if a newer child has taken its registered name meanwhile.
//   - An exit signal from a child that is still alive is ignored; it does not count as
//     the child's death.
package supervisor
