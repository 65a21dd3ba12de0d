package mgmt

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestCouchbaseCLIGetsAStatusWhoseTextItPrints(t *testing.T) {
	for path, advice := range map[string]string{
		"/controller/rebalance": "use shearpin rebalance", "/settings/rbac/users": "use shearpin users",
		"/settings/ldap": "see shearpin --help",
	} {
		for agent, status := range map[string]int{"couchbase-cli  8.0.1": http.StatusBadRequest, "gocb": http.StatusNotImplemented} {
			w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, path, nil)
			r.Header.Set("User-Agent", agent)
			refuseUnsupported(w, r, http.NewServeMux())
			assert.Equal(t, status, w.Code, agent)
			assert.Contains(t, w.Body.String(), advice)
		}
	}
}
