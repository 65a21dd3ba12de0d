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
// The plugin uses Self().Id as the key of the journal. The ID of a supervised actor is a counter,
// so that it names one incarnation, and the IDs of its children begin with that counter. So when
// the plugin calls Self, and only then, the counter is replaced by the name of the process. The
// actor and its other middleware see the real Self.
//
// All incarnations now share a journal, and a killed one may still be running. Three rules keep it
// from writing to the journal after its successor has begun to replay it:
//
//   - A persistent actor only runs while it holds a claim on the journals of its process's name. It
//     takes the claim at its first message, and releases it when it has stopped.
//   - An actor whose process has exited can't take a claim.
//   - A process only spawns its actor once all earlier claims on its name have been released.
//
// An actor only gets Stopped after all its children have stopped, which may never happen. So the
// successor revokes the claims that remain some time after their holders have handled Stopping.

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

// addPersistenceHooks returns a copy of props that calls [actorProcess.preparePersistent] for the
// actor and for all its descendants. Only the producer knows whether an actor is persistent, so
// every actor gets the hooks. They don't change how its messages are handled.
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
	// Our hook comes first, because the actor's own hooks may make Proto.Actor run the decorators.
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
	// Every ID that Proto.Actor or this package generates contains a dollar sign.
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

// awaitJournals returns when no actor of an earlier process with the same name can write to a
// journal any more, or with an error if this process dies first. It stops those actors itself,
// because their parent may be stuck and never do so.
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

// maxRevocationDelay matches the time that a supervisor gives a worker to stop.
const maxRevocationDelay = 5 * time.Second

// revocationDelay returns how long the previous actors may wait for their children to stop. It
// leaves at least half of the init timeout for the rest of the start.
func (ap *actorProcess) revocationDelay() time.Duration {
	if ap.initTimeout < 0 {
		return maxRevocationDelay
	}
	return min(maxRevocationDelay, ap.initTimeout/2)
}

// revoke ends the claims of earlier actors. A holder that is running a callback keeps its claim
// until that callback returns.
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
	// byName has the claims on each registered name. A name without claims has no entry.
	byName map[string]map[*journalClaim]bool
}

type journalClaim struct {
	holder *journalWriter
	// stopping is closed once the holder has handled Stopping.
	stopping, released chan struct{}

	mu sync.Mutex
	// inUse is set while the holder runs a callback. ended means that no further callback may use
	// the claim. The claim is released as soon as it has ended and is not in use.
	inUse, ended bool
}

// beginCallback reports whether the holder may still run a callback under this claim.
func (c *journalClaim) beginCallback() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inUse = !c.ended
	return c.inUse
}

// endCallback reports whether the claim has ended, in which case the holder must release it.
func (c *journalClaim) endCallback(isLast bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inUse, c.ended = false, c.ended || isLast
	return c.ended
}

// markStopping may be called twice, because Proto.Actor can restart an actor that is stopping. Only
// the holder calls it.
func (c *journalClaim) markStopping() {
	select {
	case <-c.stopping:
	default:
		close(c.stopping)
	}
}

// take returns a new claim that is in use, or nil if the process of w has exited. A successor only
// starts after that exit, so [journalClaims.claimsOn] shows it every claim that its predecessor
// will ever have.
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

// journalWriter is the context of a persistent actor whose process has a name. It lies directly
// around Proto.Actor's context, inside any decorators of the actor's own.
type journalWriter struct {
	supervisingContext
	owner *actorProcess
	// key is the ID that the actor would have without a supervisor.
	key string
	// process is the actor's entry in the registry, through which a successor stops it.
	process actor.Process
	// starting is set while the actor handles Started, which is when the plugin asks for the key.
	// It is atomic because timers call Self from other goroutines.
	starting atomic.Bool

	// Only the goroutine that runs the actor's mailbox uses the remaining fields.

	// claim is nil unless the actor holds one, or has yet to notice that it was revoked.
	claim *journalClaim
	// finished means that the actor has got Stopped, or has crashed in Stopping. Proto.Actor may
	// never run it again, so it only holds a claim for the duration of each callback.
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

// whileClaimed runs a callback of the actor, unless the actor has no claim and can't take one. In
// that case, the message that the callback would have handled becomes a dead letter.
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

// follow calls handle for a message, and keeps track of where the actor is in its life.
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

// isCalledByPlugin reports whether the persistence plugin has called Self, directly or through the
// Self methods of decorators. Nothing else tells that call apart from those of other middleware,
// which must get the real PID: the middleware for tracing, for example, finds its spans by it.
func isCalledByPlugin() bool {
	var callers [32]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	frame, more := frames.Next()
	for more && strings.HasSuffix(frame.Function, ".Self") {
		frame, more = frames.Next()
	}
	return strings.HasPrefix(frame.Function, protoModule+"/persistence.")
}

// reenteringWriter adds ReenterAfter to a [journalWriter]. Continuations bypass the middleware, and
// one that is queued while its actor is stopping runs after Stopped, so they need the claim too.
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
