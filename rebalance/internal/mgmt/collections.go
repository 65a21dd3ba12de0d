package mgmt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Collections is a [Source] that also manages scopes and collections. With a plain [Source],
// clients can use collections, but can't change them through the [Server].
//
// If the bucket doesn't exist, the methods return an error that wraps store.ErrNotFound.
type Collections interface {
	// Manifest returns the newest manifest of a bucket.
	Manifest(ctx context.Context, bucket string) (collections.Manifest, error)
	// Change is like [collections.Change], and takes [collections.ChangeTimeout] at most. Even if
	// the edit changes nothing, Change sends the manifest to the nodes that lack it.
	Change(ctx context.Context, bucket string, edit collections.Edit) (uid uint64, err error)
	// MayChange checks that a user is allowed to change the bucket's collections. The caller has
	// already checked that the user may read the bucket. MayChange fails with [ErrNoAccess] if the
	// user lacks the permission, and with another error if no node could perform the check.
	MayChange(ctx context.Context, user, password, bucket string, by Author) error
}

// Author says who asks for a change of collections.
type Author int

const (
	// Application is the author of ordinary changes, which an SDK or an operator requests.
	Application Author = iota
	// Restore marks a change that restores a backup. Such a change may use reserved system names,
	// so the user must have the privilege to send manifests to the engines.
	Restore
)

const (
	// maxForm and maxRestore are the maximum sizes of requests, in bytes.
	maxForm    = 64 << 10
	maxRestore = 4 << 20
	// maxChanges limits the requests that wait for the lock on their bucket's collections.
	maxChanges = 512
)

// collectionRoutes adds the routes that SDKs and restores use to manage collections.
func (s *Server) collectionRoutes(mux *http.ServeMux) {
	const scopes = "/pools/default/buckets/{bucket}/scopes"
	for _, path := range []string{scopes, scopes + "/{$}"} { // Couchbase's reference adds a slash
		mux.HandleFunc("GET "+path, s.withAdmission(s.collections))
		mux.HandleFunc("PATCH "+path, s.changing(Restore, restoreEdit))
		mux.HandleFunc("POST "+path, s.changing(Application, formEdit(createScope)))
	}
	mux.HandleFunc("DELETE "+scopes+"/{scope}", s.changing(Application, formEdit(drop)))
	mux.HandleFunc("PATCH "+scopes+"/{scope}/collections/{collection}", s.changing(Application, formEdit(editCollection)))
	mux.HandleFunc("DELETE "+scopes+"/{scope}/collections/{collection}", s.changing(Application, formEdit(drop)))
	create, ensure := s.changing(Application, formEdit(createCollection)), s.withQueueing(s.ensure)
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
	m, err := s.manifests.Manifest(ctx, bucket)
	if err != nil {
		s.explain(w, r, err)
		return
	}
	setJSON(w)
	_, _ = w.Write(m.ForClients()) // fails only if the client has disconnected
}

// withQueueing is like [Server.withAdmission], for requests that wait in a queue to change
// collections. These requests have separate limits, because an application may create all its
// collections at once, and SDKs don't retry a refused request.
func (s *Server) withQueueing(answer func(w http.ResponseWriter, r *http.Request, bucket string)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		bucket := r.PathValue("bucket")
		if !s.admitWithin(s.logins.unverifiedChanges, w, r, bucket) {
			return
		}
		if leave, entered := acquireSlot(w, s.changes); entered {
			defer leave()
			answer(w, r, bucket)
		}
	}
}

// change applies an edit with [Collections.Change], and extends the connection's deadlines so that
// they don't expire meanwhile. The request's body must have been read already.
func (s *Server) change(w http.ResponseWriter, r *http.Request, edit collections.Edit) (uid uint64, err error) {
	controller := http.NewResponseController(w) // the server's own deadlines would end the wait
	end := time.Now().Add(collections.ChangeTimeout + writeLimit)
	if err := errors.Join(controller.SetReadDeadline(end), controller.SetWriteDeadline(end)); err != nil {
		return 0, err
	}
	return s.manifests.Change(r.Context(), r.PathValue("bucket"), edit)
}

// changing returns a handler that parses a request into an edit of the collections, and applies
// that edit. The response has the uid of the resulting manifest.
func (s *Server) changing(by Author, parse func(http.ResponseWriter, *http.Request) (collections.Edit, error)) http.HandlerFunc {
	return s.withQueueing(func(w http.ResponseWriter, r *http.Request, bucket string) {
		err := s.mayChange(r, bucket, by)
		if errors.Is(err, ErrNoAccess) {
			refuse(w, http.StatusForbidden, "this user may not change collections")
			return
		}
		var uid uint64
		if err == nil {
			edit, unreadable := parse(w, r)
			if unreadable != nil {
				refuse(w, http.StatusBadRequest, "cannot read the request")
				return
			}
			uid, err = s.change(w, r, edit)
		}
		if errors.Is(err, collections.ErrIncomplete) {
			s.log.Info("collections_incomplete", "bucket", bucket, "err", err)
		} else if err != nil {
			s.explain(w, r, err)
			return
		}
		writeJSON(w, struct {
			UID string `json:"uid"`
		}{strconv.FormatUint(uid, 16)})
	})
}

// mayChange checks that the request's user may change the bucket's collections. It limits the
// number of concurrent checks, because each may connect to a node.
func (s *Server) mayChange(r *http.Request, bucket string, by Author) error {
	ctx, cancel := context.WithTimeout(r.Context(), answerLimit)
	defer cancel()
	select {
	case s.permissions <- struct{}{}:
		defer func() { <-s.permissions }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	user, password, _ := r.BasicAuth()
	return s.manifests.MayChange(ctx, user, password, bucket, by)
}

// ensure responds once all nodes have the manifest with the requested uid, or a newer one.
func (s *Server) ensure(w http.ResponseWriter, r *http.Request, _ string) {
	wanted, err := strconv.ParseUint(r.PathValue("what"), 16, 64)
	if err != nil {
		refuse(w, http.StatusBadRequest, "the manifest's uid must be a hexadecimal number")
		return
	}
	uid, err := s.change(w, r, func(*collections.Manifest) error { return nil })
	if err == nil && uid < wanted {
		err = collections.ErrIncomplete
	}
	if err != nil {
		s.explain(w, r, err)
		return
	}
	writeJSON(w, struct{}{})
}

// explain sends the error response for a failed collections request.
func (s *Server) explain(w http.ResponseWriter, r *http.Request, err error) {
	switch refused, isRefused := errors.AsType[*collections.RefusedError](err); {
	case isRefused:
		statuses := map[collections.Kind]int{collections.Missing: http.StatusNotFound, collections.Temporary: http.StatusServiceUnavailable}
		// The body must not end with a newline, because the Java SDK matches the whole body against
		// single-line regular expressions.
		text, _ := json.Marshal(map[string]map[string]string{"errors": {cmp.Or(refused.Field, "_"): refused.Reason}}) //nolint:errchkjson // it is text
		setJSON(w)
		w.WriteHeader(cmp.Or(statuses[refused.Kind], http.StatusBadRequest))
		_, _ = w.Write(text) // fails only if the client has disconnected
	case errors.Is(err, collections.ErrIncomplete):
		refuse(w, http.StatusGatewayTimeout, collections.ErrIncomplete.Error())
	case errors.Is(err, store.ErrNotFound):
		refuse(w, http.StatusNotFound, noBucket)
	default:
		s.log.Warn("collections_failed", "bucket", r.PathValue("bucket"), "err", err)
		refuse(w, http.StatusServiceUnavailable, "cannot read or change the collections now")
	}
}
