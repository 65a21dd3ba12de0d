package collections

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv/stat"
)

// ErrNoNames is returned by [OfCopy] if the engine's statistics lack the names of the scopes, as
// they do in version 7.0.
var ErrNoNames = errors.New("the node does not report the scopes of its collections")

// OfCopy reconstructs the manifest of one copy of a vbucket from the node's statistics. That
// manifest can differ from the node's manifest for the whole bucket: a copy keeps its collections
// on disk, whereas the node's manifest may be older, newer, or lost in a restart.
//
// OfCopy needs two requests for statistics. It fails with [ErrOvertaken] if the copy's collections
// change between them.
func OfCopy(vb uint16, stats func(group string, each func(key, value string)) error) (Manifest, error) {
	var scopesUID, uid uint64
	prefix := stat.OfVBucket(vb, "")
	scopes := map[string]*scopeJSON{}
	collections := map[string]*collectionJSON{}
	scopeOf := map[string]string{}
	err := stats(fmt.Sprint("scopes-details ", vb), func(key, value string) {
		if key == prefix+"manifest:uid" {
			scopesUID, _ = strconv.ParseUint(value, 10, 64)
		}
		if id, isName := strings.CutSuffix(strings.TrimPrefix(key, prefix+"0x"), ":name:"); isName {
			scopes[id] = &scopeJSON{Name: value, UID: id}
		}
	})
	if err != nil {
		return Manifest{}, err
	}
	err = stats(fmt.Sprint("collections-details ", vb), func(key, value string) {
		if key == prefix+"manifest:uid" {
			uid, _ = strconv.ParseUint(value, 10, 64)
		}
		id, property, ok := strings.Cut(strings.TrimPrefix(key, prefix+"0x"), ":")
		if !ok || !strings.HasPrefix(key, prefix+"0x") {
			return
		}
		c := cmp.Or(collections[id], &collectionJSON{UID: id})
		collections[id] = c
		switch property {
		case "name":
			c.Name = value
		case "scope":
			scopeOf[id] = strings.TrimPrefix(value, "0x")
		case "flush_uid":
			if flushed, err := strconv.ParseUint(value, 10, 64); err == nil && flushed > 0 {
				c.FlushUID = strconv.FormatUint(flushed, 16)
			}
		case "history":
			c.History = value == "true"
		case "maxTTL":
			if seconds, err := strconv.ParseInt(value, 10, 64); err == nil {
				c.MaxTTL = &seconds
			}
		}
	})
	if err != nil {
		return Manifest{}, err
	}
	if uid != scopesUID {
		return Manifest{}, ErrOvertaken
	}
	if scopes["0"] == nil {
		return Manifest{}, ErrNoNames
	}
	for _, id := range slices.Sorted(maps.Keys(collections)) {
		if in := scopes[scopeOf[id]]; in != nil && collections[id].Name != "" { // otherwise the collection was dropped
			in.Collections = append(in.Collections, *collections[id])
		}
	}
	m := manifestJSON{UID: strconv.FormatUint(uid, 16)}
	for _, id := range slices.Sorted(maps.Keys(scopes)) {
		m.Scopes = append(m.Scopes, *scopes[id])
	}
	return m.parse()
}
