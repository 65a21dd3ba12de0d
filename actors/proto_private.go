package actors

import (
	"fmt"
	"path"
	"reflect"
	"runtime"
	buildinfo "runtime/debug"
	"slices"
	"strings"
	"sync"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/persistence"
)

// Proto.Actor has no getters for the mailbox that is configured in props, nor for an actor's stash.
// Nor can it add a hook, middleware or a decorator ahead of those that props already have, or let
// others see a router's state or a persistent actor's provider. This file reaches all of these
// through unexported fields. It checks each field before it uses it, so that a version of
// Proto.Actor in which a field has changed is rejected, instead of silently losing mailboxes,
// messages or journals.

const protoModule = "github.com/asynkron/protoactor-go"

// unsupportedError means that a field is missing from the version of Proto.Actor in this program,
// or has another type there.
type unsupportedError struct{ field string }

func (e *unsupportedError) Error() string {
	return fmt.Sprintf("cannot supervise actors of %s %s: the field %s is missing or has changed its type",
		protoModule, protoVersion(), e.field)
}

// unsupported returns the error for a nested field of the struct that pointer should point to.
func unsupported(pointer any, fields ...string) error {
	return &unsupportedError{field: strings.TrimPrefix(fmt.Sprintf("%T.", pointer), "*") + strings.Join(fields, ".")}
}

func isStructPointer(t reflect.Type) bool {
	return t != nil && t.Kind() == reflect.Pointer && t.Elem().Kind() == reflect.Struct
}

// protoVersion returns the version of Proto.Actor in this program. It falls back on the directory
// of Proto.Actor's source, because test binaries don't list their modules.
func protoVersion() string {
	if info, ok := buildinfo.ReadBuildInfo(); ok {
		for _, module := range info.Deps {
			if module.Path == protoModule && module.Replace == nil {
				return module.Version
			}
		}
	}
	return "in " + path.Dir(path.Dir(sourceOf(actor.NewActorSystem)))
}

// sourceOf returns the file that defines a function. Unlike a closure's name, the file doesn't
// depend on inlining.
func sourceOf(function any) string {
	f := runtime.FuncForPC(reflect.ValueOf(function).Pointer())
	file, _ := f.FileLine(f.Entry())
	return file
}

// fieldQuery asks for a field of the struct that a type points to. The field's type must be
// assignable to want.
type fieldQuery struct {
	pointer, want reflect.Type
	name          string
}

// foundFields caches the answers to each [fieldQuery], because every spawn asks the same ones.
var foundFields sync.Map

// find returns the field, or nil if there is none that fits.
func (q fieldQuery) find() *reflect.StructField {
	if field, known := foundFields.Load(q); known {
		return field.(*reflect.StructField)
	}
	if !isStructPointer(q.pointer) {
		return nil
	}
	field, found := q.pointer.Elem().FieldByName(q.name)
	if !found || !field.Type.AssignableTo(q.want) {
		return nil
	}
	foundFields.Store(q, &field)
	return &field
}

// fieldIn returns a field of the struct that pointer points to, as if it were exported.
func fieldIn(pointer reflect.Value, field *reflect.StructField) reflect.Value {
	return reflect.NewAt(field.Type, pointer.Elem().FieldByIndex(field.Index).Addr().UnsafePointer()).Elem()
}

// privateField returns a function that reads a nested field of the struct that pointer points to.
// names is the path to that field; every element but the last names a pointer to another struct.
// The function returns the zero T if one of those pointers, or the field itself, is nil.
func privateField[T any](pointer any, names ...string) (func() T, error) {
	t, fields := reflect.TypeOf(pointer), make([]*reflect.StructField, len(names))
	for i, name := range names {
		want := reflect.TypeFor[any]()
		if i == len(names)-1 {
			want = reflect.TypeFor[T]()
		}
		if fields[i] = (fieldQuery{t, want, name}).find(); fields[i] == nil {
			return nil, unsupported(pointer, names[:i+1]...)
		}
		t = fields[i].Type
	}
	return func() (zero T) {
		v := reflect.ValueOf(pointer)
		for _, field := range fields {
			if v.IsZero() {
				return zero
			}
			v = fieldIn(v, field)
		}
		if v.IsZero() {
			return zero
		}
		value, _ := reflect.TypeAssert[T](v.Convert(reflect.TypeFor[T]()))
		return value
	}, nil
}

// fieldOf returns a settable field of the struct that pointer points to. It returns the zero Value
// if there is no such field.
func fieldOf(pointer any, name string) reflect.Value {
	owner, field := reflect.ValueOf(pointer), fieldQuery{reflect.TypeOf(pointer), reflect.TypeFor[any](), name}.find()
	if field == nil || owner.IsNil() {
		return reflect.Value{}
	}
	return fieldIn(owner, field)
}

// privatePointer returns the address of a field of the struct that pointer points to.
func privatePointer[T any](pointer any, name string) (*T, error) {
	field := fieldOf(pointer, name)
	if !field.IsValid() || field.Type() != reflect.TypeFor[T]() {
		return nil, unsupported(pointer, name)
	}
	return (*T)(field.Addr().UnsafePointer()), nil
}

// swapRouterState gives a router another state. It returns the struct type of the previous state,
// whose pointers implement [routerState].
func swapRouterState(router actor.Process, state routerState) (reflect.Type, error) {
	field := fieldOf(router, "state")
	if !field.IsValid() || !reflect.TypeOf(state).AssignableTo(field.Type()) {
		return nil, unsupported(router, "state")
	}
	previous, _ := reflect.TypeAssert[routerState](field)
	if !isStructPointer(reflect.TypeOf(previous)) {
		return nil, unsupported(router, "state")
	}
	field.Set(reflect.ValueOf(state))
	return reflect.TypeOf(previous).Elem(), nil
}

// contextChains points to the composed receiver middleware and the composed context decorators of
// one actor. Each function is nil if the actor has none.
type contextChains struct {
	receiver  *actor.ReceiverFunc
	decorator *actor.ContextDecoratorFunc
}

// chainsOf returns pointers to the middleware chain and the decorator chain of an actor that has
// not started yet. The chains are stored in props, which all routees of a router share. So chainsOf
// first gives the actor its own copy of the props, and the caller can change the chains without
// affecting other actors.
func chainsOf(context actor.Context) (chains contextChains, err error) {
	props, err := privatePointer[*actor.Props](context, "props")
	if err != nil {
		return chains, err
	}
	own := **props
	*props = &own
	if chains.receiver, err = privatePointer[actor.ReceiverFunc](&own, "receiverMiddlewareChain"); err != nil {
		return chains, err
	}
	chains.decorator, err = privatePointer[actor.ContextDecoratorFunc](&own, "contextDecoratorChain")
	return chains, err
}

// mailboxOf returns the function that creates the mailboxes for props.
func mailboxOf(props *actor.Props) (actor.MailboxProducer, error) {
	producer, err := privatePointer[actor.MailboxProducer](props, "mailboxProducer")
	if err != nil {
		return nil, err
	}
	if *producer != nil {
		return *producer, nil
	}
	return actor.Unbounded(), nil
}

// stashOf returns a function that lists the stashed messages of an actor.
func stashOf(context actor.Context) (func() []any, error) {
	read, err := privateField[interface{ Values() []any }](context, "extras", "stash")
	if err != nil {
		return nil, err
	}
	return func() []any {
		if stash := read(); stash != nil {
			return stash.Values()
		}
		return nil
	}, nil
}

// isRouter reports whether an entry of the registry is one of Proto.Actor's routers.
func isRouter(process actor.Process) bool {
	t := reflect.TypeOf(process)
	return t.Kind() == reflect.Pointer && t.Elem().PkgPath() == protoModule+"/router"
}

// contextOf returns the context of an actor that this package hasn't spawned. It takes the actor's
// entry in the registry.
func contextOf(process actor.Process) (actor.Context, error) {
	mailbox, err := privatePointer[actor.Mailbox](process, "mailbox")
	if err != nil {
		return nil, err
	}
	invoker, err := privatePointer[actor.MessageInvoker](*mailbox, "invoker")
	if err != nil {
		return nil, err
	}
	context, ok := (*invoker).(actor.Context)
	if !ok {
		return nil, unsupported(*mailbox, "invoker")
	}
	return context, nil
}

// routerInternals takes the actor that manages a router's routees. It returns the router's state,
// and the WaitGroup on which the router's spawn waits.
func routerInternals(manager actor.Process) (routerState, *sync.WaitGroup, error) {
	context, err := contextOf(manager)
	if err != nil {
		return nil, nil, err
	}
	holder := context.Actor()
	state, err := privateField[routerState](holder, "state")
	if err != nil {
		return nil, nil, err
	}
	created, err := privateField[*sync.WaitGroup](holder, "wg")
	if err != nil {
		return nil, nil, err
	}
	if state() == nil || created() == nil {
		return nil, nil, unsupported(holder, "state")
	}
	return state(), created(), nil
}

// providerOf returns the address of the field in which a mixin keeps its provider.
func providerOf(mixin *persistence.Mixin) (*persistence.ProviderState, error) {
	return privatePointer[persistence.ProviderState](mixin, "providerState")
}

// listsPlugin reports whether the persistence plugin is among the middleware in an actor's props.
func listsPlugin(context actor.Context) (bool, error) {
	middleware, err := privateField[[]actor.ReceiverMiddleware](context, "props", "receiverMiddleware")
	if err != nil {
		return false, err
	}
	isPlugin := func(m actor.ReceiverMiddleware) bool { return sourceOf(m) == sourceOf(persistence.Using) }
	return slices.ContainsFunc(middleware(), isPlugin), nil
}

// mixinIn returns the persistence.Mixin that v embeds at any depth, or nil.
func mixinIn(v reflect.Value) *persistence.Mixin {
	if v = reflect.Indirect(v); v.Kind() != reflect.Struct {
		return nil
	}
	if v.Type() == reflect.TypeFor[persistence.Mixin]() && v.CanAddr() {
		return (*persistence.Mixin)(v.Addr().UnsafePointer())
	}
	for field, value := range v.Fields() {
		if !field.Anonymous {
			continue
		}
		if mixin := mixinIn(value); mixin != nil {
			return mixin
		}
	}
	return nil
}
