package configs

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// Relist updates the lists of nodes, managers and etcd members in a configuration file, and
// preserves the operator's edits to everything else. It takes the new entries from a freshly
// generated version of the same file.
//
// In the list of nodes, it only touches the named nodes. Each one's entry is copied from the fresh
// version, or removed if the fresh version has none. The lists of managers and etcd members are
// only updated if the last argument is true. The limit max_nodes may follow the list of nodes: see
// [followGroups].
func Relist(path string, fresh []byte, nodes []string, managers bool) error {
	var want yaml.MapSlice
	if err := yaml.UnmarshalWithOptions(fresh, &want, yaml.UseOrderedMap()); err != nil {
		return err
	}
	return edit(path, relisting(want, nodes, managers))
}

func relisting(want yaml.MapSlice, nodes []string, managers bool) func(has yaml.MapSlice) yaml.MapSlice {
	return func(has yaml.MapSlice) (changes yaml.MapSlice) {
		if value(want, "nodes") != nil {
			merged := mergeNodes(value(has, "nodes"), value(want, "nodes"), nodes)
			changes = append(append(changes, yaml.MapItem{Key: "nodes", Value: merged}), followGroups(has, want, merged)...)
		}
		if !managers {
			return changes
		}
		if etcd, ok := value(want, "etcd").(yaml.MapSlice); ok {
			if own, ok := value(has, "etcd").(yaml.MapSlice); ok {
				etcd = set(own, yaml.MapItem{Key: "endpoints", Value: value(etcd, "endpoints")})
			}
			changes = append(changes, yaml.MapItem{Key: "store"}, yaml.MapItem{Key: "etcd", Value: etcd})
		}
		for _, key := range []string{"managers", initialCluster, initialState} {
			changes = append(changes, yaml.MapItem{Key: key, Value: value(want, key)})
		}
		return changes
	}
}

func mergeNodes(has, want any, names []string) (merged []any) {
	named := func(node any) bool {
		keys, _ := node.(yaml.MapSlice)
		return slices.Contains(names, fmt.Sprint(value(keys, "name")))
	}
	own, _ := has.([]any)
	fresh, _ := want.([]any)
	return append(slices.DeleteFunc(slices.Clone(own), named),
		slices.DeleteFunc(slices.Clone(fresh), func(node any) bool { return !named(node) })...)
}

// followGroups returns the change of max_nodes that lets automatic failover take out one server
// group of the given nodes. There is none if the operator has
// chosen the file's limit, or if the fresh version has no limit, as in a cluster from before 1.5.
func followGroups(has, want yaml.MapSlice, nodes []any) yaml.MapSlice {
	const section, key = "auto_failover", "max_nodes"
	own, _ := value(has, section).(yaml.MapSlice)
	fresh, _ := value(want, section).(yaml.MapSlice)
	former, _ := value(has, "nodes").([]any)
	limit, _ := value(own, key).(uint64)
	needed := maxNodesFor(nodes)
	if own == nil || value(fresh, key) == nil || limit != maxNodesFor(former) || needed == 0 {
		return nil
	}
	return yaml.MapSlice{{Key: section, Value: set(own, yaml.MapItem{Key: key, Value: needed})}}
}

// maxNodesFor returns the max_nodes of a generated file with these nodes. It returns 0 if that file
// leaves the key out.
func maxNodesFor(nodes []any) uint64 {
	hosts := make([]layout.Host, len(nodes))
	for i, node := range nodes {
		if keys, _ := node.(yaml.MapSlice); value(keys, "group") != nil {
			hosts[i].Group = fmt.Sprint(value(keys, "group"))
		}
	}
	if most := layout.MaxNodesFor(hosts); most > 1 {
		return uint64(most)
	}
	return 0
}

// edit replaces top-level keys of a YAML file, and removes those whose new value is nil. It only
// writes the file if the new text parses to the intended values.
func edit(path string, changes func(has yaml.MapSlice) yaml.MapSlice) error {
	old, err := config.ReadYAML(path)
	if err != nil {
		return err
	}
	text, err := editText(path, old, changes)
	if err != nil || bytes.Equal(text, old) {
		return err
	}
	return layout.WriteFile(path, text, layout.SharedMode)
}

// editText is [edit] in memory. The path is only for errors.
func editText(path string, old []byte, changes func(has yaml.MapSlice) yaml.MapSlice) ([]byte, error) {
	var want, got yaml.MapSlice
	comments := yaml.CommentMap{}
	if err := yaml.UnmarshalWithOptions(old, &want, yaml.UseOrderedMap(), yaml.CommentToMap(comments)); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	text := string(old)
	for _, change := range changes(want) {
		key := fmt.Sprint(change.Key)
		if reflect.DeepEqual(value(want, key), change.Value) {
			continue
		}
		var block []byte
		if change.Value != nil {
			kept := keptComments(comments, "$."+key, value(want, key), change.Value)
			var err error
			if block, err = yaml.MarshalWithOptions(yaml.MapSlice{change}, yaml.IndentSequence(true), yaml.WithComment(kept)); err != nil {
				return nil, fmt.Errorf("%s: %w", path, err)
			}
		}
		want, text = set(want, change), replaceKey(text, key, string(block))
	}
	if text == string(old) {
		return old, nil
	}
	if err := yaml.UnmarshalWithOptions([]byte(text), &got, yaml.UseOrderedMap()); err != nil || !reflect.DeepEqual(want, got) {
		return nil, errors.Join(fmt.Errorf("%s cannot be updated: give each top-level key a line of its own, and use no anchors", path),
			err)
	}
	return []byte(text), nil
}

func value(keys yaml.MapSlice, key string) any {
	if i := slices.IndexFunc(keys, func(item yaml.MapItem) bool { return item.Key == key }); i >= 0 {
		return keys[i].Value
	}
	return nil
}

func set(keys yaml.MapSlice, to yaml.MapItem) yaml.MapSlice {
	i := slices.IndexFunc(keys, func(item yaml.MapItem) bool { return item.Key == to.Key })
	keys = slices.Clone(keys)
	if i < 0 {
		return append(keys, to)
	} else if to.Value == nil {
		return slices.Delete(keys, i, i+1)
	}
	keys[i] = to
	return keys
}

// replaceKey replaces a top-level key and its value in a YAML text with the given block of lines.
// If the text lacks the key, the block is appended.
func replaceKey(text, key, block string) string {
	lines := slices.Collect(strings.Lines(strings.TrimSuffix(text, "\n") + "\n"))
	from := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, key+":") })
	if from < 0 {
		return strings.Join(lines, "") + "\n" + block
	}
	end := from + 1
	for i := end; i < len(lines) && strings.ContainsAny(lines[i][:1], " -]}#\r\n"); i++ {
		if strings.ContainsAny(lines[i][:1], " -]}") { // comments and empty lines at the end belong to the next key
			end = i + 1
		}
	}
	return strings.Join(slices.Replace(lines, from, end, block), "")
}

// keptComments carries YAML comments over when a key's value is replaced. It is given all comments
// of the file, the key's path, and the old and the new value. It returns the comments for the new
// value, indexed by YAML path. A comment on a list item moves with that item to its new index, or
// is dropped if the item is gone.
//
// A comment after a closing brace is always lost, because the YAML library drops it.
func keptComments(all yaml.CommentMap, path string, from, to any) yaml.CommentMap {
	moves := map[string]string{path + ".": path + "."}
	old, _ := from.([]any)
	items, _ := to.([]any)
	for i, item := range old {
		if at := slices.IndexFunc(items, func(other any) bool { return reflect.DeepEqual(item, other) }); at >= 0 {
			moves[fmt.Sprintf("%s[%d]", path, i)] = fmt.Sprintf("%s[%d]", path, at)
		}
	}
	kept := yaml.CommentMap{}
	for was, current := range moves {
		for place, comments := range all {
			if rest, found := strings.CutPrefix(place, was); found {
				kept[current+rest] = comments
			}
		}
	}
	return kept
}
