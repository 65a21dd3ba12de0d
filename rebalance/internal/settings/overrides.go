package settings

import (
	"reflect"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// overridable are the settings that a command can set in place of the configured ones.
type overridable interface {
	cluster.AutoFailoverSettings | cluster.Throttle
}

// WithEdits applies an edit of the configuration to the settings that are in force. A field that
// differs between before and after gets its new value. The others keep theirs, which a command may
// have set. All three arguments must have their defaults filled in.
func WithEdits[T overridable](inForce, before, after T) T {
	result := reflect.ValueOf(&inForce).Elem()
	for _, field := range differingFields(before, after) {
		result.FieldByIndex(field.Index).Set(reflect.ValueOf(after).FieldByIndex(field.Index))
	}
	return inForce
}

// DifferingKeys names the settings that differ between a and b, as the configuration file does.
func DifferingKeys[T overridable](a, b T) (keys []string) {
	for _, field := range differingFields(a, b) {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		keys = append(keys, strings.TrimSuffix(name, "_s")) // JSON has seconds, and the file has a unit
	}
	return keys
}

func differingFields[T overridable](a, b T) (fields []reflect.StructField) {
	for field, value := range reflect.ValueOf(a).Fields() {
		if !reflect.DeepEqual(value.Interface(), reflect.ValueOf(b).FieldByIndex(field.Index).Interface()) {
			fields = append(fields, field)
		}
	}
	return fields
}
