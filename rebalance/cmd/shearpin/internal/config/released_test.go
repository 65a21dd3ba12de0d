package config

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Every key that a release accepted still exists. Add the keys of a new release to the file, and
// never remove one.
func TestReleasedConfigKeysAreStillAccepted(t *testing.T) {
	released, err := os.ReadFile("testdata/released_keys.txt")
	require.NoError(t, err)
	now := append(keyPaths("manager", reflect.TypeFor[Config]()), keyPaths("agent", reflect.TypeFor[Agent]())...)
	assert.Subset(t, now, strings.Fields(string(released)))
}

func keyPaths(path string, t reflect.Type) (keys []string) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		return keyPaths(path, t.Elem())
	case reflect.Struct:
		for field := range t.Fields() {
			if name := field.Tag.Get("yaml"); name != "" && name != "-" {
				keys = append(append(keys, path+"."+name), keyPaths(path+"."+name, field.Type)...)
			}
		}
	}
	return keys
}
