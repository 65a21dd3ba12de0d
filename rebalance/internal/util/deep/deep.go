// Package deep copies the values that cross the public API, so that callers and the cluster never
// share memory.
package deep

import (
	"reflect"
	"sync"
)

// Copy returns a deep copy of v, which must have no cycles. The copy shares no slice, map or
// pointer with v, with two exceptions:
//   - Errors are not copied, because errors.Is compares them by identity.
//   - The content of structs with unexported fields is not copied. They are either handles, such as
//     PIDs, or immutable, such as times.
func Copy[T any](v T) T {
	detach(reflect.ValueOf(&v).Elem())
	return v
}

// detach replaces everything that v refers to with copies. v must be settable.
func detach(v reflect.Value) {
	if !hasReferences(v.Type()) || v.IsZero() {
		return
	}
	switch v.Kind() {
	case reflect.Struct:
		for _, field := range v.Fields() {
			detach(field)
		}
	case reflect.Interface:
		v.Set(copyOf(v.Elem()))
	case reflect.Pointer:
		v.Set(copyOf(v.Elem()).Addr())
	case reflect.Slice:
		v.Set(reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v))
		for i := range v.Len() {
			detach(v.Index(i))
		}
	case reflect.Map:
		copied := reflect.MakeMapWithSize(v.Type(), v.Len())
		for key, value := range v.Seq2() {
			copied.SetMapIndex(key, copyOf(value))
		}
		v.Set(copied)
	}
}

func copyOf(v reflect.Value) reflect.Value {
	copied := reflect.New(v.Type()).Elem()
	copied.Set(v)
	detach(copied)
	return copied
}

// opaqueTypes caches the results of [isOpaque], which would otherwise inspect a struct type's
// fields each time that a value of the type is copied.
var opaqueTypes sync.Map

// hasReferences reports whether values of a type may refer to memory that has to be copied.
func hasReferences(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Slice, reflect.Map:
		return true
	case reflect.Interface:
		return t != reflect.TypeFor[error]()
	case reflect.Pointer:
		return !isOpaque(t.Elem())
	case reflect.Struct:
		return !isOpaque(t)
	}
	return false
}

// isOpaque reports whether t is a struct with unexported fields.
func isOpaque(t reflect.Type) bool {
	if t.Kind() != reflect.Struct {
		return false
	}
	cached, _ := opaqueTypes.Load(t)
	if known, ok := cached.(bool); ok {
		return known
	}
	found := false
	for field := range t.Fields() {
		found = found || !field.IsExported()
	}
	opaqueTypes.Store(t, found)
	return found
}
