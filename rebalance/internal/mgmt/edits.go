package mgmt

import (
	"errors"
	"net/http"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/util/strictjson"
)

// This file turns requests into edits of a bucket's collections.

func restoreEdit(w http.ResponseWriter, r *http.Request) (collections.Edit, error) {
	var change collections.Restore
	err := strictjson.Decode(http.MaxBytesReader(w, r.Body, maxRestore), &change)
	if errors.Is(err, strictjson.ErrMoreData) { // this route has always ignored whatever follows
		err = nil
	}
	return func(m *collections.Manifest) error {
		// Ignore the list of scopes and collections that Apply couldn't create. The client can tell
		// from the resulting manifest which ones are missing.
		_, err := change.Apply(m)
		return err
	}, err
}

// formEdit returns a parser for requests from SDKs, which send their parameters as an HTML form.
// The parser reads the form, and returns a [collections.Edit] that calls the given function.
func formEdit(edit func(*http.Request, *collections.Manifest) error) func(http.ResponseWriter, *http.Request) (collections.Edit, error) {
	return func(w http.ResponseWriter, r *http.Request) (collections.Edit, error) {
		r.Body = http.MaxBytesReader(w, r.Body, maxForm)
		return func(m *collections.Manifest) error { return edit(r, m) }, r.ParseForm()
	}
}

// pathName returns the name of the scope or collection that a request's URL refers to, as SCOPE or
// SCOPE.COLLECTION. Any dot within the scope's name is replaced with a slash. Otherwise a request
// for the scope "a.b" would be mistaken for one for the collection b in the scope a.
func pathName(r *http.Request) string {
	name := strings.ReplaceAll(r.PathValue("scope"), ".", "/")
	if own := r.PathValue("collection"); own != "" {
		name += "." + own
	}
	return name
}

func createScope(r *http.Request, m *collections.Manifest) error {
	name := r.PostForm.Get("name")
	if err := collections.CheckName(name); err != nil {
		return err
	}
	return m.Create(name, 0)
}

func createCollection(r *http.Request, m *collections.Manifest) error {
	maxTTL, err := maxTTLIn(r.PostForm)
	if err != nil {
		return err
	}
	return m.Create(pathName(r)+"."+r.PostForm.Get("name"), maxTTL)
}

func editCollection(r *http.Request, m *collections.Manifest) error {
	if _, err := m.Find(pathName(r)); err != nil {
		return err
	}
	maxTTL, err := maxTTLIn(r.PostForm)
	if err != nil || !r.PostForm.Has("maxTTL") {
		return err
	}
	return m.SetMaxTTL(pathName(r), maxTTL)
}

func drop(r *http.Request, m *collections.Manifest) error { return m.Drop(pathName(r)) }

// maxTTLIn returns the maximum TTL from a form with a collection's settings. It refuses settings
// that aren't supported.
func maxTTLIn(form map[string][]string) (seconds int64, err error) {
	for name, values := range form {
		switch value := values[0]; name {
		case "name":
		case "maxTTL":
			if seconds, err = strconv.ParseInt(value, 10, 64); err != nil {
				return 0, collections.ErrMaxTTLRange
			}
		case "history":
			if value != "false" {
				return 0, &collections.RefusedError{Field: name, Reason: "Not supported on this storage backend"}
			}
		default:
			return 0, &collections.RefusedError{Field: name, Reason: "Unsupported key"}
		}
	}
	return seconds, nil
}
