package config

import (
	"reflect"
	"slices"
	"strings"
)

// reloadable lists the keys that can change while the manager runs. An entry also covers the keys
// nested below it. An entry that ends with a dot covers only those nested keys: adding or removing
// the whole section needs a restart.
var reloadable = []string{
	"nodes", "buckets", "managers", "credentials", "mechanisms", "allow_plain_auth",
	"tls.", "janitor_interval", "verify", "verify_interval", "retry", "throttle", "compaction",
	"auto_failover", "daemon.second_password_file", "daemon.settings_file",
	"control.token_file", "control.tokens", "control.tls.", "log.level",
}

// Changes returns the keys whose values differ between c and other; a list counts as one value.
// live lists the keys that can change while the manager runs, and restart those that cannot.
func (c *Config) Changes(other *Config) (live, restart []string) { return sortChanges(*c, *other) }

func sortChanges(one, other any) (live, restart []string) {
	for _, key := range changes("", reflect.ValueOf(one), reflect.ValueOf(other)) {
		if canChange(key) {
			live = append(live, key)
		} else {
			restart = append(restart, key)
		}
	}
	return live, restart
}

func canChange(key string) bool {
	return slices.ContainsFunc(reloadable, func(r string) bool {
		return key == r || strings.HasPrefix(key, strings.TrimSuffix(r, ".")+".")
	})
}

func changes(path string, a, b reflect.Value) (keys []string) {
	if a.Kind() == reflect.Pointer && !a.IsNil() && !b.IsNil() {
		a, b = a.Elem(), b.Elem()
	}
	if a.Kind() != reflect.Struct {
		if !reflect.DeepEqual(a.Interface(), b.Interface()) {
			keys = append(keys, path)
		}
		return keys
	}
	for i := range a.NumField() {
		if key := a.Type().Field(i).Tag.Get("yaml"); key != "-" && key != "" {
			keys = append(keys, changes(join(path, key), a.Field(i), b.Field(i))...)
		}
	}
	return keys
}
