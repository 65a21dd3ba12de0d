package actors

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/persistence"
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
//   - A persistent actor only runs while it holds a claim. It takes the claim when it is spawned,
//     and releases it when it has stopped.
//   - An actor whose process has exited can't take a claim. Nor can one whose key is in use under
//     another name, as "bank/account" can be under the names "bank" and "bank/account".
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
	if name := ap.self.name; name != "" {
		return ap.sys.prefix + name
	}
	return ""
}

// preparePersistent puts a [journalWriter] around an actor that has just been produced. It returns
// nil if the actor isn't persistent. hasGeneratedID means that the actor or one of its ancestors
// below the process has no name.
func (ap *actorProcess) preparePersistent(c actor.Context, hasGeneratedID bool) (*journalWriter, error) {
	if _, ok := c.Actor().(persistentActor); !ok {
		return nil, nil
	}
	chains, err := chainsOf(c)
	if err != nil || *chains.receiver == nil { // the plugin is middleware, so an actor without any doesn't use it
		return nil, err
	}
	if _, err := providerOf(new(persistence.Mixin)); err != nil {
		return nil, err
	}
	name := ap.registeredName()
	switch {
	case name == "":
		return nil, ap.forbidJournal(c, chains, "name its process with actors.WithName")
	case hasGeneratedID: // the counter in its key may have been another actor's in the last run
		return nil, ap.forbidJournal(c, chains, "spawn it and its ancestors with SpawnNamed, or use a group of named actors for a pool")
	}
	context, ok := c.(supervisingContext)
	if !ok {
		return nil, unsupported(c, "Supervisor")
	}
	key := strings.Replace(c.Self().Id, ap.id, name, 1)
	w := &journalWriter{supervisingContext: context, owner: ap, key: key, process: ap.process(c.Self())}
	w.install(chains)
	return w, nil
}

// forbidJournal makes the process fail if an actor without a stable key uses the plugin. Merely
// embedding the mixin is harmless.
//
// If the actor's middleware includes the plugin, the spawn fails. If other middleware wraps the
// plugin, that only shows when the plugin opens the journal, after the actor has handled Started.
func (ap *actorProcess) forbidJournal(c actor.Context, chains contextChains, advice string) error {
	refusal := fmt.Errorf("the persistent actor %T needs a stable key for its journal: %s", c.Actor(), advice)
	hasPlugin, err := listsPlugin(c)
	if err != nil {
		return err
	}
	if hasPlugin || mixinIn(reflect.ValueOf(c.Actor())) == nil { // without the mixin, there is no way to tell
		ap.abort(refusal) // an actor that spawns a child may ignore the error
		return refusal
	}
	receive := *chains.receiver
	*chains.receiver = func(c actor.ReceiverContext, envelope *actor.MessageEnvelope) {
		if _, started := envelope.Message.(*actor.Started); started { // a restart produces a new mixin
			if mixin := mixinIn(reflect.ValueOf(c.Actor())); mixin != nil {
				provider, _ := providerOf(mixin) // preparePersistent has checked the field
				*provider = refusingJournal{owner: ap, refusal: refusal}
			}
		}
		receive(c, envelope)
	}
	return nil
}

// refusingJournal is a provider that fails at the plugin's first call, which is Restart.
type refusingJournal struct {
	persistence.ProviderState
	owner   *actorProcess
	refusal error
}

func (j refusingJournal) Restart() {
	j.owner.abort(j.refusal)
	panic(j.refusal)
}

// awaitJournals delays the start of a process until its journals are safe to replay. Persistent
// actors of an earlier process with the same name still hold the given claims, and it waits until
// none of them can write any more. It returns false if the new process dies first.
//
// It tells each of those actors to stop directly, because the parent that would normally do so may
// be stuck. An actor can't stop while one of its children hangs, so the wait is limited once they
// have all handled Stopping.
func (ap *actorProcess) awaitJournals(life context.Context, claims []*journalClaim) bool {
	ap.sys.log.Warn("journal_in_use", slog.Any("process", ap.self), slog.String("part", "process"),
		slog.String("key", claims[0].holder.key),
		slog.String("advice", "the start waits until the persistent actors of the previous process have stopped"))
	for _, claim := range claims {
		claim.holder.process.Stop(claim.holder.supervisingContext.Self())
	}
	for _, claim := range claims {
		select {
		case <-claim.stopping:
		case <-claim.released:
		case <-life.Done():
			return false
		}
	}
	defer ap.sys.clock.AfterFunc(ap.stopTimeoutInStart(), func() { ap.revoke(claims) }).Stop()
	for _, claim := range claims {
		select {
		case <-claim.released:
		case <-life.Done():
			return false
		}
	}
	return true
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
			ap.sys.log.Warn("journal_taken_over", slog.Any("process", ap.self), slog.String("part", "process"),
				slog.String("key", claim.holder.key),
				slog.String("advice", "the previous actor won't get Stopped; check whether a child of it hangs"))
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
	// byKey has an entry for each journal on which there are claims.
	byKey map[string]keyUse
}

// keyUse counts the claims on one journal, which are all under the same registered name.
type keyUse struct {
	name   string
	claims int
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
	// wasUsed means that a callback has run under this claim.
	wasUsed bool
}

// beginCallback reports whether the holder may still run a callback under this claim.
func (c *journalClaim) beginCallback() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inUse, c.wasUsed = !c.ended, true
	return c.inUse
}

// endIfUnused ends the claim if no callback has run under it, and reports whether it has done so.
func (c *journalClaim) endIfUnused() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	isUnused := !c.wasUsed && !c.ended
	c.ended = c.ended || isUnused
	return isUnused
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
// overlap, but there can be a second one, because a parent can forward its own Stopping.
func (c *journalClaim) markStopping() {
	select {
	case <-c.stopping:
	default:
		close(c.stopping)
	}
}

// take grants an actor permission to write to its journal. It fails if the journal is in use under
// another name.
//
// take returns nil if the actor's process has exited. A restarted process may already be replaying
// the journal, and wouldn't notice a new claim.
func (j *journalClaims) take(w *journalWriter) (*journalClaim, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !w.owner.self.Alive() {
		return nil, nil
	}
	name, use := w.owner.registeredName(), j.byKey[w.key]
	if use.claims > 0 && use.name != name {
		return nil, fmt.Errorf("the journal %q is in use by the process %q: %w", w.key, use.name, actor.ErrNameExists)
	}
	j.byKey[w.key] = keyUse{name, use.claims + 1}
	claim := &journalClaim{holder: w, stopping: make(chan struct{}), released: make(chan struct{})}
	if j.byName[name] == nil {
		j.byName[name] = map[*journalClaim]bool{}
	}
	j.byName[name][claim] = true
	return claim, nil
}

func (j *journalClaims) release(claim *journalClaim) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.remove(claim)
}

// remove is release for a caller that holds j.mu.
func (j *journalClaims) remove(claim *journalClaim) {
	name, key := claim.holder.owner.registeredName(), claim.holder.key
	delete(j.byName[name], claim)
	if len(j.byName[name]) == 0 {
		delete(j.byName, name)
	}
	if left := j.byKey[key].claims - 1; left > 0 {
		j.byKey[key] = keyUse{name, left}
	} else {
		delete(j.byKey, key)
	}
	close(claim.released)
}

// inheritedBy returns the claims for which a new process with this name has to wait. It releases
// those of actors that haven't handled any message, since their mailboxes may not be ready for a
// Stop.
func (j *journalClaims) inheritedBy(name string) (claims []*journalClaim) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for claim := range j.byName[name] {
		if claim.endIfUnused() {
			j.remove(claim)
		} else {
			claims = append(claims, claim)
		}
	}
	return claims
}

// supervisingContext has the interfaces that an actor may expect of Proto.Actor's own context.
type supervisingContext interface {
	actorContext
	actor.Supervisor
}

// journalWriter is the context decorator that gives a persistent actor a stable journal key. It
// wraps Proto.Actor's context directly, and the actor's own decorators wrap it in turn.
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
	// crashed means that a callback has panicked, and the actor has been neither restarted nor
	// resumed since.
	crashed bool
	// continuations are the calls of ReenterAfter whose continuations have yet to run.
	continuations list[*continuation]
}

// reserve takes the actor's first claim, so that its spawn fails if the journal is another actor's.
func (w *journalWriter) reserve() (err error) {
	// The plugin gives an actor outside this package the journal that is named like its ID.
	holder, _ := w.owner.actors.ProcessRegistry.GetLocal(w.key)
	if _, isActor := holder.(*actor.ActorProcess); isActor {
		return fmt.Errorf("the journal %q belongs to the actor with that ID: %w", w.key, actor.ErrNameExists)
	}
	w.claim, err = w.owner.shared.journals.take(w)
	return err
}

// install makes w the innermost decorator of the actor's context, and its outermost middleware.
func (w *journalWriter) install(chains contextChains) {
	receive, decorate := *chains.receiver, *chains.decorator
	*chains.receiver = func(c actor.ReceiverContext, envelope *actor.MessageEnvelope) {
		if _, restarted := envelope.Message.(*actor.Started); restarted || !isLifecycleMessage(envelope.Message) {
			w.crashed = false
		}
		defer w.reviewContinuations(envelope.Message)
		handle := func() { w.guardSnapshots(func() { receive(c, envelope) }) }
		w.whileClaimed(envelope, func() { w.follow(envelope.Message, handle) })
	}
	*chains.decorator = func(actor.Context) actor.Context {
		if decorate != nil {
			return decorate(w)
		}
		return w
	}
}

// whileClaimed runs a callback of the actor while the actor holds a claim, the permission to use
// its journal. It takes a new claim if necessary. If that fails, the callback doesn't run, and the
// message that it would have handled becomes a dead letter.
func (w *journalWriter) whileClaimed(envelope *actor.MessageEnvelope, callback func()) {
	journals := &w.owner.shared.journals
	if w.claim == nil || !w.claim.beginCallback() {
		claim, err := journals.take(w)
		if err != nil || claim == nil || !claim.beginCallback() {
			w.claim = nil
			w.refuse(envelope)
			return
		}
		w.claim = claim
	}
	returned := false
	defer func() {
		w.crashed = w.crashed || !returned
		if w.claim.endCallback(w.finished) {
			journals.release(w.claim)
			w.claim = nil
		}
	}()
	callback()
	returned = true
}

func (w *journalWriter) refuse(envelope *actor.MessageEnvelope) {
	if !isLifecycleMessage(envelope.Message) { // nobody misses those
		w.owner.actors.DeadLetter.SendUserMessage(w.supervisingContext.Self(), envelope)
	}
}

// isLifecycleMessage reports whether a message is one of Proto.Actor's own, such as Stopping. An
// actor gets those even while a crash has suspended its mailbox.
func isLifecycleMessage(message any) bool {
	switch message.(type) {
	case actor.SystemMessage, actor.AutoReceiveMessage:
		return true
	}
	return false
}

// guardSnapshots calls handle. If the actor has crashed, handle ends at its first PersistSnapshot,
// which stores nothing. A snapshot of state that a panic has left half changed would hide the
// journal's events for good. And if PersistSnapshot returned, the actor might delete those events.
func (w *journalWriter) guardSnapshots(handle func()) {
	if !w.crashed {
		handle()
		return
	}
	if mixin := mixinIn(reflect.ValueOf(w.Actor())); mixin != nil {
		provider, _ := providerOf(mixin) // preparePersistent has checked the field
		original := *provider
		*provider = refusingSnapshots{original}
		defer func() { *provider = original }()
	}
	defer func() {
		if reason := recover(); reason == errSnapshotRefused {
			w.owner.sys.log.Warn("snapshot_refused", slog.Any("process", w.owner.self), slog.String("part", "process"),
				slog.String("key", w.key), slog.String("advice", "the actor has crashed, so its callback ends at PersistSnapshot"))
		} else if reason != nil {
			panic(reason)
		}
	}()
	handle()
}

var errSnapshotRefused = errors.New("an actor that has crashed may not store a snapshot")

type refusingSnapshots struct{ persistence.ProviderState }

func (refusingSnapshots) PersistSnapshot(string, int, proto.Message) { panic(errSnapshotRefused) }

// follow calls handle, which handles message. For the lifecycle messages Started, Stopping and
// Stopped, it also records in w which stage the actor has reached.
func (w *journalWriter) follow(message any, handle func()) {
	switch message.(type) {
	case *actor.Started:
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

// continuation is a call of ReenterAfter.
type continuation struct {
	// request is the message that the actor was handling.
	request actor.MessageEnvelope
	// refused means that the request has become a dead letter.
	refused bool
	at      node[*continuation]
}

// ReenterAfter implements actor.Context. It lets a continuation run only while the actor holds a
// [journalClaim]. Continuations need a check of their own, because they bypass middleware and can
// even run after Stopped.
func (w *journalWriter) ReenterAfter(future actor.Future, run func(any, error)) {
	k := &continuation{request: actor.MessageEnvelope{Message: w.Message(), Sender: w.Sender()}}
	w.continuations.push(&k.at, k)
	w.supervisingContext.ReenterAfter(future, func(result any, err error) {
		if w.continuations.remove(&k.at); !k.refused {
			w.whileClaimed(&k.request, func() { w.guardSnapshots(func() { run(result, err) }) })
		}
	})
}

// reviewContinuations runs after each message. Some versions of Proto.Actor silently drop the
// continuations of an actor that restarts or stops, so it forgets them then. If the process ends
// with the actor, they could never get a claim. It refuses those at once, so that the senders of
// their requests don't wait for a timeout.
func (w *journalWriter) reviewContinuations(handled any) {
	isFinal := false
	switch handled.(type) {
	case *actor.Restarting:
	case *actor.Stopped:
		isFinal = w.Parent() == w.owner.parent || !w.owner.self.Alive()
	default:
		return
	}
	for k, ok := w.continuations.pop(); ok; k, ok = w.continuations.pop() {
		if k.refused = isFinal; isFinal {
			w.refuse(&k.request)
		}
	}
}
