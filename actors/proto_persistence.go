package actors

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"google.golang.org/protobuf/proto"
)

// This file lets an actor with Proto.Actor's persistence plugin keep its journal across restarts.
//
// The plugin uses Self().Id as the key of the journal, but that ID changes with every restart: the
// ID of a supervised actor comes from a counter, and the IDs of its children begin with it. So when
// the plugin calls Self, and only then, it gets an ID in which the counter is replaced by the name
// of the process. The actor and its other middleware see the real Self.
//
// As a result, all incarnations of the actor share a journal. A killed incarnation may still be
// running, and must not write to the journal after its successor has begun to replay it. To prevent
// that, an actor needs a claim, which is the permission to use the journals under its process's
// name:
//
//   - A persistent actor only runs while it holds a claim. It takes the claim at its first message,
//     and releases it when it has stopped.
//   - An actor whose process has exited can't take a claim.
//   - A process only spawns its actor once all earlier claims on its name have been released.
//
// An actor only gets Stopped after all its children have stopped, so a child that hangs could block
// the successor forever. The successor therefore waits until the old actors have handled Stopping,
// gives them some more time, and then revokes the claims that they still hold.

// persistentActor is an actor that embeds persistence.Mixin, as the plugin requires.
type persistentActor interface {
	PersistReceive(event proto.Message)
	PersistSnapshot(snapshot proto.Message)
	Recovering() bool
}

// registeredName returns the name of the process in the ActorSystem, or "" if it has none.
func (ap *actorProcess) registeredName() string {
	if name := ap.adapter.process.name; name != "" {
		return ap.sys.prefix + name
	}
	return ""
}

// addPersistenceHooks returns a copy of the original props with hooks that call
// [actorProcess.preparePersistent] for the actor and for all its descendants. Whether an actor is
// persistent is not known until its producer function has created it, so every actor gets the
// hooks. The hooks themselves don't change how an actor's messages are handled.
func (ap *actorProcess) addPersistenceHooks(original *actor.Props) (*actor.Props, error) {
	props := *original
	onInit, err := privatePointer[[]func(actor.Context)](&props, "onInit")
	if err != nil {
		return nil, err
	}
	middleware, err := privatePointer[[]actor.SpawnMiddleware](&props, "spawnMiddleware")
	if err != nil {
		return nil, err
	}
	// Our hook adds a context decorator, so it must run before Proto.Actor applies the decorators.
	// The actor's own OnInit hooks may trigger that step, so put ours first.
	*onInit = append([]func(actor.Context){ap.preparePersistent}, *onInit...)
	*middleware = slices.Clip(*middleware) // or Configure would append to the original's array
	return props.Configure(actor.WithSpawnMiddleware(ap.addHooksToChildren)), nil
}

func (ap *actorProcess) addHooksToChildren(next actor.SpawnFunc) actor.SpawnFunc {
	return func(system *actor.ActorSystem, id string, props *actor.Props, parent actor.SpawnerContext) (*actor.PID, error) {
		props, err := ap.addPersistenceHooks(props)
		if err != nil {
			return nil, err
		}
		return next(system, id, props, parent)
	}
}

// preparePersistent runs when an actor has been produced, before its first message. If the actor is
// persistent and its process has a name, it puts a [journalWriter] around the actor.
func (ap *actorProcess) preparePersistent(c actor.Context) {
	if _, ok := c.Actor().(persistentActor); !ok {
		return
	}
	chains, err := chainsOf(c)
	if err != nil {
		panic(err) // there is no other way out of a spawn
	}
	if *chains.receiver == nil {
		return // the plugin is middleware, and this actor has none
	}
	name, key := ap.registeredName(), c.Self().Id
	if name != "" {
		key = strings.Replace(key, ap.id, name, 1)
		w := &journalWriter{supervisingContext: c.(supervisingContext), owner: ap, key: key, process: ap.process(c.Self())}
		w.install(chains)
	}
	// Warn if the journal's key contains a generated ID, because the key may then differ after a
	// restart. Every ID that Proto.Actor or this package generates contains a dollar sign.
	if isGenerated := strings.Contains(strings.TrimPrefix(key, name), "$"); isGenerated {
		ap.warnOfGeneratedKey(c.Actor(), key)
	}
}

// warnOfGeneratedKey logs one warning for each type of actor, so that neither restarts nor a large
// number of children fill the log.
func (ap *actorProcess) warnOfGeneratedKey(a actor.Actor, key string) {
	if _, warned := ap.warnedTypes.LoadOrStore(reflect.TypeOf(a), true); warned {
		return
	}
	ap.sys.log.Warn("journal_without_name", slog.Any("process", ap.adapter.process), slog.String("part", "process"),
		slog.String("actor", fmt.Sprintf("%T", a)), slog.String("key", key),
		slog.String("advice", "this key changes at each restart; name the actor with actors.WithName, and its children with SpawnNamed"))
}

// awaitJournals delays the start of a process until its journals are safe to replay. Persistent
// actors of an earlier process with the same name may still be running, and it waits until none of
// them can write any more. It returns an error if the new process dies first.
//
// It tells each of those actors to stop directly, because the parent that would normally do so may
// be stuck.
func (ap *actorProcess) awaitJournals(life context.Context) error {
	claims := ap.shared.journals.claimsOn(ap.registeredName())
	if len(claims) > 0 {
		ap.sys.log.Warn("journal_in_use", slog.Any("process", ap.adapter.process), slog.String("part", "process"),
			slog.String("key", claims[0].holder.key),
			slog.String("advice", "the start waits until the persistent actors of the previous process have stopped"))
	}
	for _, claim := range claims {
		claim.holder.process.Stop(claim.holder.supervisingContext.Self())
	}
	for _, claim := range claims {
		select {
		case <-claim.stopping:
		case <-claim.released:
		case <-life.Done():
			return context.Cause(life)
		}
	}
	if len(claims) > 0 {
		defer ap.sys.clock.AfterFunc(ap.revocationDelay(), func() { ap.revoke(claims) }).Stop()
	}
	for _, claim := range claims {
		select {
		case <-claim.released:
		case <-life.Done():
			return context.Cause(life)
		}
	}
	return nil
}

// maxRevocationDelay is the upper limit of [actorProcess.revocationDelay]. It equals the time that
// a supervisor gives a worker to stop.
const maxRevocationDelay = 5 * time.Second

// revocationDelay returns how long a restarted process waits for its predecessor's actors to stop
// before it calls [actorProcess.revoke]. The delay begins once they have all handled Stopping. A
// limit is needed because an actor can't stop while one of its children hangs.
//
// The wait happens during Init, so it is at most half of the init timeout.
func (ap *actorProcess) revocationDelay() time.Duration {
	if ap.initTimeout < 0 {
		return maxRevocationDelay
	}
	return min(maxRevocationDelay, ap.initTimeout/2)
}

// revoke ends each given [journalClaim], so that a restarted process needn't wait any longer for
// old actors that have failed to stop. An actor that is in the middle of a callback keeps its claim
// until the callback returns.
func (ap *actorProcess) revoke(claims []*journalClaim) {
	for _, claim := range claims {
		claim.mu.Lock()
		isIdle := !claim.ended && !claim.inUse
		claim.ended = true
		claim.mu.Unlock()
		if isIdle {
			ap.sys.log.Warn("journal_taken_over", slog.Any("process", ap.adapter.process), slog.String("part", "process"),
				slog.String("key", claim.holder.key),
				slog.String("advice", "the previous actor won't get Stopped; check whether a child of it hangs, or panics while stopping"))
			ap.shared.journals.release(claim)
		}
	}
}

// journalClaims records which persistent actors of an ActorSystem can write to their journals.
type journalClaims struct {
	mu sync.Mutex
	// byName maps the registered name of a process to the claims on that process's journals. A name
	// without claims has no entry.
	byName map[string]map[*journalClaim]bool
}

type journalClaim struct {
	holder *journalWriter
	// stopping is closed once the actor that holds the claim has handled its Stopping message.
	// released is closed when the claim is released.
	stopping, released chan struct{}

	mu sync.Mutex
	// inUse is set while the actor that holds the claim is running a callback, such as its message
	// handler. ended means that no further callback may run under this claim. The claim is released
	// as soon as ended is true and inUse is false.
	inUse, ended bool
}

// beginCallback reports whether the holder may still run a callback under this claim.
func (c *journalClaim) beginCallback() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inUse = !c.ended
	return c.inUse
}

// endCallback records that the actor has returned from a callback, and reports whether the caller
// must now release the actor's claim on its journal. That is the case if the caller says that this
// was the last callback under the claim, or if the claim has been revoked.
func (c *journalClaim) endCallback(isLast bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inUse, c.ended = false, c.ended || isLast
	return c.ended
}

// markStopping records that the actor holding c has handled its Stopping message. Calls never
// overlap, but there can be a second one, because Proto.Actor can restart an actor that is
// stopping.
func (c *journalClaim) markStopping() {
	select {
	case <-c.stopping:
	default:
		close(c.stopping)
	}
}

// take grants an actor permission to write to its journal. The caller is about to run one of the
// actor's callbacks, so the claim starts with inUse set.
//
// take returns nil if the actor's process has exited. A restarted process may already be replaying
// the journal, and wouldn't notice a new claim.
func (j *journalClaims) take(w *journalWriter) *journalClaim {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !w.owner.adapter.process.Alive() {
		return nil
	}
	name := w.owner.registeredName()
	claim := &journalClaim{holder: w, stopping: make(chan struct{}), released: make(chan struct{}), inUse: true}
	if j.byName[name] == nil {
		j.byName[name] = map[*journalClaim]bool{}
	}
	j.byName[name][claim] = true
	return claim
}

func (j *journalClaims) release(claim *journalClaim) {
	j.mu.Lock()
	defer j.mu.Unlock()
	name := claim.holder.owner.registeredName()
	delete(j.byName[name], claim)
	if len(j.byName[name]) == 0 {
		delete(j.byName, name)
	}
	close(claim.released)
}

func (j *journalClaims) claimsOn(name string) []*journalClaim {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Collect(maps.Keys(j.byName[name]))
}

// supervisingContext has the interfaces that an actor may expect of Proto.Actor's own context.
type supervisingContext interface {
	actorContext
	actor.Supervisor
}

// journalWriter is the context decorator that gives a persistent actor a stable journal key. It is
// only used if the actor's process has a name. It wraps Proto.Actor's context directly, and the
// actor's own decorators wrap it in turn.
type journalWriter struct {
	supervisingContext
	owner *actorProcess
	// key identifies the actor's journal. For a process named "orders", the actor's key is the
	// system's NamePrefix followed by "orders", or by "orders/child" for a child.
	key string
	// process is the actor's entry in Proto.Actor's registry. After a restart, the new process uses
	// it to stop this actor.
	process actor.Process
	// starting is set while the actor handles its Started message. That is when the persistence
	// plugin calls Self to get the journal's key. The field is atomic because timers call Self from
	// other goroutines.
	starting atomic.Bool

	// Only the goroutine that runs the actor's mailbox uses the remaining fields.

	// claim is the actor's permission to use its journal, or nil if it has none. Revoking a claim
	// doesn't clear this field; the actor finds out when it begins its next callback.
	claim *journalClaim
	// finished means that the actor has received Stopped, or has crashed while handling Stopping.
	// While it is set, the claim is released after every callback, because there may be no later
	// chance to release it.
	finished bool
}

// install makes w the innermost decorator of the actor's context, and its outermost middleware.
func (w *journalWriter) install(chains contextChains) {
	receive, decorate := *chains.receiver, *chains.decorator
	*chains.receiver = func(c actor.ReceiverContext, envelope *actor.MessageEnvelope) {
		w.whileClaimed(envelope, func() { w.follow(envelope.Message, func() { receive(c, envelope) }) })
	}
	*chains.decorator = func(actor.Context) actor.Context {
		c := guardContinuations(w, actor.Context.ReenterAfter)
		if decorate != nil {
			c = decorate(c)
		}
		return c
	}
}

// whileClaimed runs a callback of the actor while the actor holds a claim, the permission to use
// its journal. It takes a new claim if necessary. If that fails because the process has exited, the
// callback doesn't run, and the message that it would have handled becomes a dead letter.
func (w *journalWriter) whileClaimed(envelope *actor.MessageEnvelope, callback func()) {
	journals := &w.owner.shared.journals
	if w.claim == nil || !w.claim.beginCallback() {
		w.claim = journals.take(w)
	}
	if w.claim == nil {
		w.refuse(envelope)
		return
	}
	defer func() {
		if w.claim.endCallback(w.finished) {
			journals.release(w.claim)
			w.claim = nil
		}
	}()
	callback()
}

func (w *journalWriter) refuse(envelope *actor.MessageEnvelope) {
	switch envelope.Message.(type) {
	case actor.SystemMessage, actor.AutoReceiveMessage: // nobody misses a lifecycle message
	default:
		w.owner.actors.DeadLetter.SendUserMessage(w.supervisingContext.Self(), envelope)
	}
}

// follow calls handle, which handles message. For the lifecycle messages Started, Stopping and
// Stopped, it also records in w which stage the actor has reached.
func (w *journalWriter) follow(message any, handle func()) {
	switch message.(type) {
	case *actor.Started:
		w.finished = false // Proto.Actor restarts a child that has crashed while stopping
		w.starting.Store(true)
		defer w.starting.Store(false)
		handle()
	case *actor.Stopping:
		w.finished = true // and stays so if handle panics
		handle()
		w.finished = false
		w.claim.markStopping()
	case *actor.Stopped:
		w.finished = true
		handle()
	default:
		handle()
	}
}

// Self implements actor.Context.
func (w *journalWriter) Self() *actor.PID {
	self := w.supervisingContext.Self()
	if w.starting.Load() && isCalledByPlugin() {
		return actor.NewPID(self.Address, w.key)
	}
	return self
}

// isCalledByPlugin reports whether the current call to Self comes from the persistence plugin,
// directly or through the Self methods of decorators. It inspects the stack, because there is no
// other way to tell.
//
// [journalWriter.Self] gives the plugin a fake PID, whose ID is the journal's key. All other
// callers, such as tracing middleware, need the real PID.
func isCalledByPlugin() bool {
	var callers [32]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	frame, more := frames.Next()
	for more && strings.HasSuffix(frame.Function, ".Self") {
		frame, more = frames.Next()
	}
	return strings.HasPrefix(frame.Function, protoModule+"/persistence.")
}

// reenteringWriter is a [journalWriter] that also intercepts ReenterAfter, so that a continuation
// only runs while the actor holds a [journalClaim]. Continuations need a check of their own,
// because they bypass middleware and can even run after Stopped.
//
// Future is a type parameter because it is a pointer in some versions of Proto.Actor, and an
// interface in others.
type reenteringWriter[Future any] struct {
	*journalWriter
	reenterAfter func(actor.Context, Future, func(any, error))
}

func guardContinuations[Future any](w *journalWriter, reenterAfter func(actor.Context, Future, func(any, error))) actor.Context {
	return any(reenteringWriter[Future]{w, reenterAfter}).(actor.Context)
}

// ReenterAfter implements actor.Context.
func (w reenteringWriter[Future]) ReenterAfter(future Future, continuation func(any, error)) {
	w.reenterAfter(w.supervisingContext, future, func(result any, err error) {
		request := &actor.MessageEnvelope{Message: w.Message(), Sender: w.Sender()}
		w.whileClaimed(request, func() { continuation(result, err) })
	})
}
