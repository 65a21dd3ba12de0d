package mgmt_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
)

func TestConnectorsLearnTheOldestVersion(t *testing.T) {
	k := &keeper{}
	request := serve(t, k)
	for want, versions := range map[string][]string{
		"7.6.10-1":           {"8.0.0-3777", "7.6.10-1", ""},
		"7.6.2-9-enterprise": {"7.6.10-1", "7.6.2-9-enterprise"},
		"":                   {"", "unknown"},
	} {
		k.engines = []mgmt.Engine{{IsFailedOver: true, Stats: map[string]string{"version": "7.2.0"}}}
		for _, version := range versions {
			k.engines = append(k.engines, mgmt.Engine{Stats: map[string]string{"version": version}})
		}
		status, text := request(t.Context(), "admin", "secret", http.MethodGet, "/pools", "")
		if want == "" {
			assert.Equal(t, http.StatusServiceUnavailable, status, text)
			continue
		}
		assert.JSONEq(t, `{"implementationVersion":"`+want+`","isEnterprise":false,"pools":[{"name":"default","uri":"/pools/default"}]}`, text)
	}
}
