package mgmt

import (
	"net/http"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

const unsupported = "Shearpin's management port does not support this request"

// refuseUnsupported answers a request that has no route. It avoids status 404, which SDKs take for
// a missing bucket or user.
func refuseUnsupported(w http.ResponseWriter, r *http.Request, mux *http.ServeMux) {
	status := http.StatusNotImplemented
	if strings.HasPrefix(r.UserAgent(), "couchbase-cli") { // it doesn't print the text of a 501
		status = http.StatusBadRequest
	}
	for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodPatch, http.MethodDelete} {
		if _, pattern := mux.Handler(&http.Request{Method: method, URL: r.URL}); pattern != "" {
			w.Header().Add("Allow", method)
			status = http.StatusMethodNotAllowed
		}
	}
	refuse(w, status, unsupported+"; "+advice.UnsupportedRoute(r.URL.Path))
}
