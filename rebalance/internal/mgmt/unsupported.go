package mgmt

import (
	"net/http"
	"regexp"
	"strings"
)

const unsupported = "Shearpin's management port does not support this request"

// alternatives name our commands for ns_server's routes. The first match wins.
var alternatives = []struct {
	path     *regexp.Regexp
	commands string
}{
	{regexp.MustCompile(`^/controller/rebalance`), "shearpin rebalance"},
	{regexp.MustCompile(`^/controller/stopRebalance`), "shearpin stop"},
	{regexp.MustCompile(`^/controller/(failOver|startFailover|startGracefulFailover)`), "shearpin failover"},
	{regexp.MustCompile(`^/controller/(reAddNode|setRecoveryType)`), "shearpin add-back"},
	{regexp.MustCompile(`^/controller/addNode|/serverGroups`), "shearpin machines or shearpin nodes"},
	{regexp.MustCompile(`^/controller/\w+LogsCollection`), "shearpin collect"},
	{regexp.MustCompile(`^/pools/default/buckets`), "shearpin buckets"},
	{regexp.MustCompile(`^/pools/default/tasks|^/nodes/self`), "shearpin status"},
	{regexp.MustCompile(`^/settings/rbac|^/controller/changePassword`), "shearpin users"},
	{regexp.MustCompile(`^/settings/autoFailover`), "shearpin auto-failover"},
}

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
	for _, a := range alternatives {
		if a.path.MatchString(r.URL.Path) {
			refuse(w, status, unsupported+"; use "+a.commands)
			return
		}
	}
	refuse(w, status, unsupported+"; see shearpin --help")
}
