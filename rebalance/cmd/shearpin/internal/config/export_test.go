package config

import (
	"reflect"
	"slices"
)

// Fields are the paths of all keys in a configuration.
func Fields() []string { return fields(reflect.TypeFor[Config](), "") }

// AgentFields are those of an agent's configuration.
func AgentFields() []string { return fields(reflect.TypeFor[Agent](), "") }

func fields(t reflect.Type, above string) (all []string) {
	for _, f := range reflect.VisibleFields(t) {
		key := f.Tag.Get("yaml")
		if key == "-" || key == "" {
			continue
		}
		path, inner := join(above, key), f.Type
		for inner.Kind() == reflect.Pointer || inner.Kind() == reflect.Slice {
			if inner.Kind() == reflect.Slice {
				path += "[]"
			}
			inner = inner.Elem()
		}
		if inner.Kind() == reflect.Struct {
			all = slices.Concat(all, fields(inner, path))
			continue
		}
		all = append(all, path)
	}
	return all
}

// Content is a configuration without the places where its fields were found.
func (c *Config) Content() Config {
	content := *c
	content.at = nil
	return content
}

// Reloadable reports whether a key can change while the manager runs.
func Reloadable(key string) bool { return canChange(key) }
