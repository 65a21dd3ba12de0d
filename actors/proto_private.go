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
// This file reads both from unexported fields. It checks each field when an actor is started, so
// that a version of Proto.Actor in which a field has changed is rejected, instead of silently
// losing mailboxes or messages.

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
