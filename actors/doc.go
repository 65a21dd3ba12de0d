// Package actors provides processes in the sense of Erlang/OTP: each has its own state, receives
// messages, dies with a reason, and can be watched by others. They run on Proto.Actor's mailboxes,
// and appear as ordinary actors to a Proto.Actor program.
//
// This page specifies the behavior. docs/actors.md is the manual of this package and package
// supervisor, and docs/otp.md says for each feature of OTP what it is called here, or why it is
// missing.
//
// # A process
//
// A process is a value with the callbacks of OTP's gen_server. [Base] provides defaults for the
// callbacks that you don't need:
//
//	type counter struct {
//		actors.Base
//		n int
//	}
//
//	func (c *counter) HandleCast(_ *actors.Context, msg any) error {
//		c.n += msg.(int)
//		return nil
//	}
//
//	func (c *counter) HandleCall(_ *actors.Context, from actors.From, _ any) error {
//		from.Reply(c.n)
//		return nil
//	}
//
// A [System] starts it. Start returns when Init has returned, so everything that Init sets up is
// ready, and an error from Init is the error of Start:
//
//	sys := actors.NewSystem(actors.Options{Logger: slog.Default()}) // without a logger, crashes are silent
//	defer sys.Close(ctx)
//	pid, err := sys.Start(ctx, &counter{}, actors.WithName("counter"))
//
// Anyone with the [PID] can send messages to the process. A cast has no answer. A call waits for
// its answer, and fails at once if the process dies:
//
//	pid.Cast(2)
//	n, err := actors.Call[int](ctx, pid, "how many")
//
// A callback that returns an error or panics ends its process. In the example, a cast of anything
// but an int panics: the process dies with a [*PanicError] as the reason, its name is free again,
// and its monitors and links are notified. A process does nothing else about errors; reacting to a
// death is another process's job, usually a supervisor's (package supervisor). Return [Normal] to
// exit cleanly.
//
// # Watching
//
// To be notified when a process dies, set a monitor ([Context.Monitor], [Context.StartMonitor]): it
// delivers one [Down] with the reason. Processes that cannot work without each other are linked
// ([Context.Link], [Context.StartLink]): when one dies, the other gets an exit signal and dies too,
// unless the reason is Normal. A process that traps exits ([Context.TrapExits]), as supervisors do,
// gets an [Exit] message instead. The exception is its parent, the process that started it with
// StartLink: when the parent dies or sends an exit signal, the process runs Terminate and exits.
//
// # Waiting
//
// While a callback waits, its process handles nothing else, so run long work asynchronously.
// [Context.Go] runs a function in a goroutine and delivers its result as a message;
// [Context.Request] is a call whose answer is a message; [Context.SendAfter] is a timer, and
// [Context.SetIdleTimeout] is a timer that fires only if the process stays idle. All of them are
// cancelled when the process dies. To interrupt blocking I/O at that point, close the file or
// socket in a context.AfterFunc on the process's context.
//
// To make several calls and wait for them together, send them with SendRequest and receive the
// outcomes from a [Collection].
//
// # Looking into a process
//
// A crash is logged in one line, process_crashed, with the process, the reason, the type of the
// last message, the caller if that was a call, and the stack if it was a panic. The contents of the
// message and of the state are left out, because they may be secret; the reason is logged, so keep
// secrets out of it. Messages and processes that implement slog.LogValuer, and processes that
// implement [StatusFormatter], control what is shown. [GetStatus] shows the same information for a
// running process; [Inspect] and [Replace] give access to its state, for tests and for emergencies.
//
// # Proto.Actor
//
// Pass your *actor.ActorSystem in [Options]. [PID.Actor] is then the address of one incarnation.
// Options.NamePrefix plus a registered name is an actor ID that always refers to the process that
// currently has the name.
//
//   - A message without a sender arrives in HandleInfo, and a request in HandleCall, in the order
//     in which they were sent. The response is the reply, or an error value: the one passed to
//     From.Fail, or the exit reason as soon as the process dies.
//   - Poison stops the process with [Shutdown] after it has handled the messages already queued.
//     Stop does not wait for those. Both run Terminate.
//   - A watcher gets exactly one Terminated, and [ExitReason] says why.
//   - Messages to a dead process become dead letters, and so do those that were waiting when it
//     died. Proto.Actor itself would keep them for the restarted actor.
//   - The EventStream gets a [Crashed] for each crash after a successful start, and the events of
//     supervisors.
//
// In the other direction, [FromProps] runs an actor as a process, and [Context.MonitorActor]
// monitors any actor.
//
// # Guarantees
//
//   - The callbacks of a process run one at a time. Init is the first.
//   - Messages and signals from one process to another arrive in the order in which they were sent.
//     In particular, everything that a process sent before it died arrives before its Down and its
//     Exit.
//   - A process exits exactly once, in this order: it is dead; its name is free; its context has
//     ended; its monitors and callers are notified; its links are notified, beginning with the
//     processes that it started. So a process that learns of the death can start a new one under
//     the same name.
//   - A monitor delivers exactly one Down, whether it is set before, during or after the death;
//     after the death the reason is NoProcess. A call has exactly one outcome; a later answer is
//     dropped and never mistaken for another call's.
//   - A failed start leaves nothing behind: no name, no link, no message.
//   - Two *PID are equal if and only if they are the same incarnation: a restart gives
//     a new process.
//   - An idle process has no goroutine, and its mailbox releases the memory that it
//     allocated while busy.
//
// # What Go cannot do
//
// Erlang can end a process in the middle of a computation; Go cannot stop a goroutine from outside.
// So [PID.Kill] cuts the process off at once, whatever it is doing: everything described above
// happens, its mailbox is dropped, and from then on its callback's replies and Context calls have
// no effect. The goroutine itself runs until the callback returns, which is why blocking work
// should use the process's context. [System.Lingering] counts such callbacks.
//
// Only answers and operations on the [Context] are cut off. Anything else that the callback does,
// such as calling methods of PID and Bus or writing to shared memory or files, still takes effect:
// it is done by the goroutine, not by the process.
//
// Messages are passed in memory, by reference: sender and receiver must not both write to what a
// message points to.
//
// # Simulation
//
// The time comes from a [Clock] and goroutines from a [Dispatcher]; both can be replaced. The
// package works inside a testing/synctest bubble. Package actortest has a clock stepped by hand, a
// process that records its messages, helpers to wait in tests, and a dispatcher that runs all
// processes one at a time in an order derived from a seed, so that a run can be repeated.
package actors
