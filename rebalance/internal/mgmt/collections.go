package mgmt

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"

	"github.com/shearpin/shearpin/rebalance/store"
)

// Collections is a [Source] that also manages scopes and collections. With a plain [Source],
// clients can use collections but not change them here.
type Collections interface {
	// Manifest returns the newest manifest of a bucket. If there is no bucket, the error wraps
	// store.ErrNotFound.
	Manifest(ctx context.Context, bucket string) ([]byte, error)
	// SetManifest changes the manifest on all nodes. Setting the same manifest again sends it to
	// nodes that lack it. SetManifest fails with [ErrManifestChanged] if a different manifest has
	// the same or a higher uid, and with [ErrIncomplete] if the change is stored but not all nodes
	// have it yet. If the manifest is refused, the error is a *[RefusedError], and the
	// collections are unchanged.
	SetManifest(ctx context.Context, bucket string, manifest []byte) error
	// MayChange checks that the user, who may read the bucket, may also change its collections. It
	// fails with [ErrNoAccess], or another error if no node could check.
	MayChange(ctx context.Context, user, password, bucket string) error
}

var (
	// ErrManifestChanged means that the manifest was changed concurrently.
	ErrManifestChanged = errors.New("the collections were changed concurrently")
	// ErrIncomplete means that some nodes don't have the manifest yet. They get it later.
	ErrIncomplete = errors.New("not all nodes have the collections manifest yet")
)

// RefusedError means that a node or the manager refuses a change of the collections.
type RefusedError struct {
	Reason string
	// Temporary means that the same change may succeed later.
	Temporary bool
}

func (e *RefusedError) Error() string { return e.Reason }

const (
	// maxForm is the maximum size of a request's form in bytes.
	maxForm = 64 << 10
	// changeAttempts is how many times a change is tried if it conflicts with concurrent ones.
	changeAttempts = 5
)

// collectionRoutes adds the routes that SDKs use to manage collections.
func (s *Server) collectionRoutes(mux *http.ServeMux) {
	const scopes = "/pools/default/buckets/{bucket}/scopes"
	mux.HandleFunc("GET "+scopes, s.withAdmission(s.collections))
	changing := func(edit func(r *http.Request, m *manifest, id string) error) http.HandlerFunc {
		return s.withAdmission(func(ctx context.Context, w http.ResponseWriter, r *http.Request, bucket string) {
			s.change(ctx, w, r, bucket, edit)
		})
	}
	change := func(pattern string, edit func(r *http.Request, m *manifest, id string) error) {
		mux.HandleFunc(pattern, changing(edit))
	}
	change("POST "+scopes, func(r *http.Request, m *manifest, id string) error {
		return m.createScope(id, r.PostForm.Get("name"))
	})
	change("DELETE "+scopes+"/{scope}", func(r *http.Request, m *manifest, _ string) error {
		return m.dropScope(r.PathValue("scope"))
	})
	change("PATCH "+scopes+"/{scope}/collections/{collection}", func(r *http.Request, m *manifest, _ string) error {
		in, at, err := m.collection(r.PathValue("scope"), r.PathValue("collection"))
		if err != nil {
			return err
		}
		ttl, err := settings(r.PostForm)
		if r.PostForm.Has("maxTTL") {
			in.Collections[at].MaxTTL = ttl
		}
		return err
	})
	change("DELETE "+scopes+"/{scope}/collections/{collection}", func(r *http.Request, m *manifest, _ string) error {
		return m.dropCollection(r.PathValue("scope"), r.PathValue("collection"))
	})
	create := changing(func(r *http.Request, m *manifest, id string) error {
		ttl, err := settings(r.PostForm)
		if err != nil {
			return err
		}
		return m.createCollection(id, r.PathValue("scope"), collection{Name: r.PostForm.Get("name"), MaxTTL: ttl})
	})
	ensure := s.withAdmission(s.ensure)
	mux.HandleFunc("POST "+scopes+"/{scope}/{what}", func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.PathValue("scope") == "@ensureManifest": // no scope has this name
			ensure(w, r)
		case r.PathValue("what") == "collections":
			create(w, r)
		default:
			refuse(w, http.StatusNotImplemented, unsupported)
		}
	})
}

// collections sends the scopes and collections of a bucket.
func (s *Server) collections(ctx context.Context, w http.ResponseWriter, r *http.Request, bucket string) {
	text, err := s.manifests.Manifest(ctx, bucket)
	if err == nil {
		text, err = forClients(text)
	}
	if err != nil {
		s.explain(w, r, err)
		return
	}
	setJSON(w)
	_, _ = w.Write(text) // fails only if the client has disconnected
}

// change edits the manifest of a bucket, and answers with its new uid once the nodes have it.
func (s *Server) change(
	ctx context.Context, w http.ResponseWriter, r *http.Request, bucket string, edit func(r *http.Request, m *manifest, id string) error,
) {
	r.Body = http.MaxBytesReader(w, r.Body, maxForm)
	if err := r.ParseForm(); err != nil {
		refuse(w, http.StatusBadRequest, "cannot read the form")
		return
	}
	user, password, _ := r.BasicAuth()
	err := s.manifests.MayChange(ctx, user, password, bucket)
	if errors.Is(err, ErrNoAccess) {
		refuse(w, http.StatusForbidden, "this user may not change collections")
		return
	}
	uid := ""
	if err == nil {
		uid, err = s.editor.edit(ctx, bucket, func(m *manifest, id string) error { return edit(r, m, id) })
	}
	if err != nil && !errors.Is(err, ErrIncomplete) {
		s.explain(w, r, err)
		return
	}
	if err != nil {
		s.log.Info("collections_incomplete", "bucket", bucket, "err", err)
	}
	writeJSON(w, struct {
		UID string `json:"uid"`
	}{uid})
}

// ensure responds once all nodes have the manifest with the requested uid, or a newer one.
func (s *Server) ensure(ctx context.Context, w http.ResponseWriter, r *http.Request, bucket string) {
	wanted, err := strconv.ParseUint(r.PathValue("what"), 16, 64)
	if err != nil {
		refuse(w, http.StatusBadRequest, "the manifest's uid must be a hexadecimal number")
		return
	}
	text, err := s.manifests.Manifest(ctx, bucket)
	if err == nil {
		var uid uint64
		if _, uid, err = parseManifest(text); err == nil && uid < wanted {
			err = ErrIncomplete
		}
	}
	if err == nil {
		err = s.manifests.SetManifest(ctx, bucket, text)
	}
	if err != nil && !errors.Is(err, ErrManifestChanged) { // if it has changed, all nodes are getting a newer one
		s.explain(w, r, err)
		return
	}
	writeJSON(w, struct{}{})
}

// explain sends the error response for a failed collections request.
func (s *Server) explain(w http.ResponseWriter, r *http.Request, err error) {
	var wrong *problem
	if refused, ok := errors.AsType[*RefusedError](err); ok {
		status := http.StatusBadRequest
		if refused.Temporary {
			status = http.StatusServiceUnavailable
		}
		err = &problem{status, "_", refused.Reason}
	}
	switch {
	case errors.As(err, &wrong):
		// No line feed may follow: the Java SDK matches the whole body against patterns for a
		// single line.
		text, _ := json.Marshal(map[string]map[string]string{"errors": {wrong.field: wrong.text}}) //nolint:errchkjson // it is text
		setJSON(w)
		w.WriteHeader(wrong.status)
		_, _ = w.Write(text) // fails only if the client has disconnected
	case errors.Is(err, store.ErrNotFound):
		refuse(w, http.StatusNotFound, noBucket)
	case errors.Is(err, ErrIncomplete):
		refuse(w, http.StatusGatewayTimeout, ErrIncomplete.Error())
	default:
		s.log.Warn("collections_failed", "bucket", r.PathValue("bucket"), "err", err)
		refuse(w, http.StatusServiceUnavailable, "cannot read or change the collections now")
	}
}
