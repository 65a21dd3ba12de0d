package actors

import (
	"fmt"
	"path"
	"reflect"
	"runtime"
	buildinfo "runtime/debug"
	"strings"

	"github.com/asynkron/protoactor-go/actor"
)

// Proto.Actor has no getters for the mailbox that is configured in props, nor for an actor's stash.
// Nor can it add a hook, middleware or a decorator ahead of those that props already have. This
// file reaches all of these through unexported fields. It checks each field when an actor is
// started, so that a version of Proto.Actor in which a field has changed is rejected, instead of
// silently losing mailboxes, messages or journals.

const protoModule = "github.com/asynkron/protoactor-go"

// unsupportedError means that a field is missing from the version of Proto.Actor in this program,
// or has another type there.
type unsupportedError struct{ field string }

func (e *unsupportedError) Error() string {
	return fmt.Sprintf("cannot supervise actors of %s %s: the field %s is missing or has changed its type",
		protoModule, protoVersion(), e.field)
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
	f := runtime.FuncForPC(reflect.ValueOf(actor.NewActorSystem).Pointer())
	file, _ := f.FileLine(f.Entry())
	return "in " + path.Dir(path.Dir(file))
}

// privateField returns a function that reads a nested field of the struct that pointer points to.
// fields is the path to that field; every element but the last names a pointer to another struct.
// The function returns the zero T if one of those pointers, or the field itself, is nil.
func privateField[T any](pointer any, fields ...string) (func() T, error) {
	t := reflect.TypeOf(pointer)
	for i, name := range fields {
		var field reflect.StructField
		found := t.Kind() == reflect.Pointer && t.Elem().Kind() == reflect.Struct
		if found {
			field, found = t.Elem().FieldByName(name)
		}
		if !found || (i == len(fields)-1 && !field.Type.AssignableTo(reflect.TypeFor[T]())) {
			owner := strings.TrimPrefix(reflect.TypeOf(pointer).String(), "*")
			return nil, &unsupportedError{field: owner + "." + strings.Join(fields[:i+1], ".")}
		}
		t = field.Type
	}
	return func() (value T) {
		v := reflect.ValueOf(pointer)
		for _, name := range fields {
			if v = v.Elem().FieldByName(name); v.IsZero() {
				return value
			}
		}
		reflect.ValueOf(&value).Elem().Set(reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Elem())
		return value
	}, nil
}

// privatePointer returns the address of a field of the struct that pointer points to.
func privatePointer[T any](pointer any, name string) (*T, error) {
	owner := reflect.ValueOf(pointer).Elem()
	field := owner.FieldByName(name)
	if !field.IsValid() || field.Type() != reflect.TypeFor[T]() {
		return nil, &unsupportedError{field: owner.Type().String() + "." + name}
	}
	return (*T)(field.Addr().UnsafePointer()), nil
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
	read, err := privateField[actor.MailboxProducer](props, "mailboxProducer")
	if err != nil {
		return nil, err
	}
	if producer := read(); producer != nil {
		return producer, nil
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
