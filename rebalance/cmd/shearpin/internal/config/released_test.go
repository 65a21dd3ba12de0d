package config

import (
	"encoding"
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

// Managers of two releases compare these digests during an upgrade, so a key's type must keep its
// JSON. The file has the digests of 0.9.
func TestEqualSettingsKeepTheirReleasedDigests(t *testing.T) {
	released, err := os.ReadFile("testdata/released_digests.txt")
	require.NoError(t, err)
	var c Config
	setKeysWithUnits(reflect.ValueOf(&c).Elem())
	assert.Subset(t, strings.Fields(c.SharedSettings(&c, nil)), strings.Fields(string(released)))
}

// setKeysWithUnits gives each key that has a unit the first value that it accepts.
func setKeysWithUnits(v reflect.Value) {
	if !v.CanSet() {
		return
	}
	if key, ok := reflect.TypeAssert[encoding.TextUnmarshaler](v.Addr()); ok {
		for _, text := range []string{"90s", "5MiB"} {
			if key.UnmarshalText([]byte(text)) == nil {
				return
			}
		}
	} else if v.Kind() == reflect.Struct {
		for _, field := range v.Fields() {
			setKeysWithUnits(field)
		}
	}
}
