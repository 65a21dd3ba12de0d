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
		for _, i := range fieldsToDetach(v.Type()) {
			detach(v.Field(i))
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

// detachedFields caches the results of [fieldsToDetach], because describing a field costs more than
// copying it.
var detachedFields sync.Map

// fieldsToDetach returns the indexes of a struct's fields that may refer to memory.
func fieldsToDetach(t reflect.Type) (indexes []int) {
	if cached, isKnown := detachedFields.Load(t); isKnown {
		return cached.([]int)
	}
	for field := range t.Fields() {
		if hasReferences(field.Type) {
			indexes = append(indexes, field.Index...)
		}
	}
	detachedFields.Store(t, indexes)
	return indexes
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
