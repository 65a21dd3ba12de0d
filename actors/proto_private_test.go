package actors

import (
	"testing"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestErrorNamesChangedProtoActorPrivateField(t *testing.T) {
	props := actor.PropsFromFunc(func(actor.Context) {})
	_, err := privateField[actor.MailboxProducer](props, "renamed")
	assert.Regexp(t, `protoactor-go[ @]v0\.0\.0-\d{14}-\w{12}: the field actor\.Props\.renamed is missing`, err)
	_, err = privateField[string](props, "mailboxProducer")
	assert.ErrorContains(t, err, "actor.Props.mailboxProducer is missing or has changed its type")
	for _, field := range []string{"renamed", "onInit"} {
		_, err = privatePointer[string](props, field)
		assert.ErrorContains(t, err, "actor.Props."+field+" is missing or has changed its type")
	}
}

// futureRouter is the registry entry of a router in a version of Proto.Actor with other internals.
type futureRouter struct {
	actor.Process
	state   any
	mailbox actor.Mailbox //nolint:unused // read by reflection
}

func TestChangedInternalsGiveAnErrorAndNoPanic(t *testing.T) {
	for name, process := range map[string]actor.Process{
		"nil": nil, "a nil pointer": (*futureRouter)(nil), "no pointer": futureRouter{}, "other fields": &receiver{},
		"empty fields": &futureRouter{}, "another state": &futureRouter{state: new(int)},
	} {
		_, err := swapRouterState(process, &routing{})
		assert.ErrorAs(t, err, new(*unsupportedError), name)
		_, _, err = routerInternals(process)
		assert.ErrorAs(t, err, new(*unsupportedError), name)
	}
}

// futureContext is the context of a version of Proto.Actor that has renamed the stash.
type futureContext struct {
	actorContext
	extras *struct{ stashed []any } //nolint:unused // read by reflection
}

func TestAnActorWhoseStashCannotBeReadDoesNotStart(t *testing.T) {
	sys := NewSystem(Options{})
	defer sys.Close(t.Context())
	started := false
	props := actor.PropsFromFunc(func(actor.Context) { started = true }, actor.WithSpawnFunc(
		func(system *actor.ActorSystem, id string, props *actor.Props, parent actor.SpawnerContext) (*actor.PID, error) {
			newMailbox, err := mailboxOf(props)
			require.NoError(t, err)
			props.Configure(actor.WithMailbox(func() actor.Mailbox { return renaming{newMailbox()} }))
			return actor.DefaultSpawner(system, id, props, parent)
		}))
	_, err := sys.Start(t.Context(), FromProps(props))
	assert.ErrorContains(t, err, "futureContext.extras.stash is missing")
	assert.NotErrorAs(t, err, new(*PanicError))
	assert.False(t, started)
}

type renaming struct{ actor.Mailbox }

func (m renaming) RegisterHandlers(invoker actor.MessageInvoker, dispatcher actor.Dispatcher) {
	m.Mailbox.RegisterHandlers(&futureContext{actorContext: invoker.(actorContext)}, dispatcher)
}
