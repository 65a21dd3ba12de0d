package mgmt_test

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// keeper has the bucket "orders" and the users "admin" and "reader". Nobody may read "salaries",
// and "gone" has just been deleted.
type keeper struct {
	manifest string
	engines  []mgmt.Engine
	// late means that a node does not answer.
	late bool
}

func (k *keeper) Buckets(context.Context) ([]string, error) {
	return []string{"gone", "orders", "salaries"}, nil
}

func (k *keeper) ClientMap(_ context.Context, bucket string) ([]byte, error) {
	if bucket == "gone" {
		return nil, store.ErrNotFound
	}
	return []byte(`{"uuid":"5f","bucketCapabilities":["dcp"],"vBucketServerMap":{"numReplicas":1,"vBucketMap":[[0,1],[1,0]]}}`), nil
}

func (k *keeper) Watch(context.Context, string) (<-chan store.Change, error) {
	return nil, store.ErrNotFound
}

func (k *keeper) Engines(context.Context, string) ([]mgmt.Engine, error) { return k.engines, nil }

func (k *keeper) Login(_ context.Context, user, _, bucket string) error {
	switch {
	case user != "admin" && user != "reader":
		return mgmt.ErrUnknownUser
	case bucket != "orders" && bucket != "gone" && bucket != "":
		return mgmt.ErrNoAccess
	}
	return nil
}

func (k *keeper) Manifest(context.Context, string) (collections.Manifest, error) {
	return collections.Parse([]byte(k.manifest))
}

func (k *keeper) Change(ctx context.Context, bucket string, edit collections.Edit) (uid uint64, err error) {
	m, err := k.Manifest(ctx, bucket)
	next := m.Successor()
	if err = cmp.Or(err, edit(&next)); err != nil {
		return 0, err
	}
	if _, missing := next.Find("_default.refused"); missing == nil {
		return 0, &collections.RefusedError{Reason: "node n1 refuses this: full"}
	}
	if !next.HasContentsOf(m) {
		m, k.manifest = next, string(next.Text())
	}
	if k.late {
		err = collections.ErrIncomplete
	}
	return m.UID, err
}

func (k *keeper) MayChange(_ context.Context, user, _, _ string, _ mgmt.Author) error {
	if user != "admin" {
		return mgmt.ErrNoAccess
	}
	return nil
}

// serve starts a server until the end of the test, and returns how to send it a request. The status
// is 0 if ctx ends before the answer.
func serve(
	t *testing.T, source mgmt.Source,
) func(ctx context.Context, user, password, method, path, form string) (status int, text string) {
	t.Helper()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := mgmt.Start(listener, nil, []string{"127.0.0.1"}, source, slog.New(slog.DiscardHandler))
	transport := &http.Transport{}
	t.Cleanup(func() {
		transport.CloseIdleConnections()
		require.NoError(t, server.Close())
	})
	return func(ctx context.Context, user, password, method, path, form string) (status int, text string) {
		request, err := http.NewRequestWithContext(ctx, method, "http://"+listener.Addr().String()+path, strings.NewReader(form))
		assert.NoError(t, err)
		request.SetBasicAuth(user, password)
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		answer, err := (&http.Client{Transport: transport}).Do(request)
		if ctx.Err() != nil || !assert.NoError(t, err) {
			return 0, ""
		}
		defer func() { _ = answer.Body.Close() }()
		body, err := io.ReadAll(answer.Body)
		assert.NoError(t, err)
		if strings.HasPrefix(string(body), `{"errors"`) { // exactly as it is: the Java SDK doesn't recognise one that ends with a line feed
			return answer.StatusCode, string(body)
		}
		return answer.StatusCode, strings.TrimSpace(string(body))
	}
}

func TestScopesAreListedWithOrWithoutASlash(t *testing.T) {
	request := serve(t, &keeper{manifest: `{"uid":"0","scopes":[{"name":"_default","uid":"0","collections":[]}]}`})
	for _, path := range []string{"scopes", "scopes/"} {
		status, text := request(t.Context(), "reader", "secret", "GET", "/pools/default/buckets/orders/"+path, "")
		assert.Equal(t, http.StatusOK, status, path)
		assert.Contains(t, text, `"_default"`, path)
	}
}

// SDKs recognise answers by their status, and errors by their text.
func TestCollectionsAreManaged(t *testing.T) {
	long.Only(t)
	k := &keeper{manifest: `{"uid":"0","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"}]}]}`}
	request := serve(t, k)
	ask := func(user, method, path, form string) (status int, text string) {
		return request(t.Context(), user, "secret", method, path, form)
	}
	const scopes = "/pools/default/buckets/orders/scopes"
	for _, c := range []struct {
		method, path, form string
		status             int
		text               string
	}{
		{"POST", "", "name=shop", 200, `{"uid":"1"}`},
		{"POST", "/shop/collections", "name=half%25off", 200, `{"uid":"2"}`},
		{"POST", "/_default/collections", "name=short&maxTTL=60&history=false", 200, `{"uid":"3"}`},
		{"POST", "", "name=shop", 400, `{"errors":{"_":"Scope with name \"shop\" already exists"}}`},
		{
			"POST", "/shop/collections", "name=half%25off",
			400, `{"errors":{"_":"Collection with name \"half%off\" in scope \"shop\" already exists"}}`,
		},
		{"POST", "/mall/collections", "name=x", 404, `{"errors":{"_":"Scope with name \"mall\" is not found"}}`},
		{"POST", "/", "name=shop", 400, `{"errors":{"_":"Scope with name \"shop\" already exists"}}`},
		{"POST", "", "name=_x", 400, `{"errors":{"name":"First character must not be _ or %"}}`},
		{"POST", "", "name=a/b", 400, `{"errors":{"name":"Can only contain characters A-Z, a-z, 0-9 and the following symbols _ - %"}}`},
		{"POST", "", "", 400, `{"errors":{"name":"Length must be in range from 1 to 251"}}`},
		{"POST", "/shop/collections", "name=x&maxTTL=-2", 400, `{"errors":{"maxTTL":"The value must be in range from -1 to 2147483647"}}`},
		{"POST", "/shop/collections", "name=x&history=true", 400, `{"errors":{"history":"Not supported on this storage backend"}}`},
		{"POST", "/shop/collections", "name=x&colour=red", 400, `{"errors":{"colour":"Unsupported key"}}`},
		{"PATCH", "/_default/collections/short", "maxTTL=90", 200, `{"uid":"4"}`},
		{
			"PATCH", "/_default/collections/none", "maxTTL=90", 404,
			`{"errors":{"_":"Collection with name \"none\" in scope \"_default\" is not found"}}`,
		},
		{"DELETE", "/shop/collections/half%25off", "", 200, `{"uid":"5"}`},
		{
			"DELETE", "/shop/collections/half%25off",
			"", 404, `{"errors":{"_":"Collection with name \"half%off\" in scope \"shop\" is not found"}}`,
		},
		{"DELETE", "/_default.short", "", 404, `{"errors":{"_":"Scope with name \"_default/short\" is not found"}}`},
		{"DELETE", "/_default", "", 400, `{"errors":{"_":"Deleting _default scope is not allowed"}}`},
		{"DELETE", "/_default/collections/_default", "", 200, `{"uid":"6"}`},
		{"DELETE", "/shop", "", 200, `{"uid":"7"}`},
		{"POST", "/_default/collections", "name=later", 200, `{"uid":"8"}`},
		{"PATCH", "/_default/collections/later", "maxTTL=-1", 200, `{"uid":"9"}`},
		{"POST", "/_default/collections", "name=refused", 400, `{"errors":{"_":"node n1 refuses this: full"}}`},
		{"POST", "/@ensureManifest/9", "", 200, "{}"},
		{"POST", "/@ensureManifest/a", "", 504, collections.ErrIncomplete.Error()},
		{"POST", "/@ensureManifest/x", "", 400, "the manifest's uid must be a hexadecimal number"},
		{
			"GET", "", "", 200,
			`{"scopes":[{"collections":[{"maxTTL":90,"name":"short","uid":"a"},{"maxTTL":-1,"name":"later","uid":"f"}],"name":"_default","uid":"0"}],"uid":"9"}`,
		},
	} {
		status, text := ask("admin", c.method, scopes+c.path, c.form)
		assert.Equal(t, c.status, status, "%s %s %s", c.method, c.path, c.form)
		assert.Equal(t, c.text, text, "%s %s %s", c.method, c.path, c.form)
	}
	before := k.manifest
	for user, want := range map[string]int{"reader": http.StatusForbidden, "guest": http.StatusUnauthorized} {
		status, _ := ask(user, "POST", scopes, "name=mine")
		assert.Equal(t, want, status, user)
	}
	status, _ := ask("reader", "GET", scopes, "")
	assert.Equal(t, http.StatusOK, status)
	status, _ = ask("admin", "GET", "/pools/default/buckets/other/scopes", "")
	assert.Equal(t, http.StatusNotFound, status)
	assert.Equal(t, before, k.manifest)

	k.late = true
	status, _ = ask("admin", "POST", scopes, "name=late")
	assert.Equal(t, http.StatusOK, status, "the node gets it later")
	status, _ = ask("admin", "POST", scopes+"/@ensureManifest/9", "")
	assert.Equal(t, http.StatusGatewayTimeout, status)

	k.manifest = strings.Replace(before, `"uid":"f"`, `"uid":"3e8"`, 1)
	_, text := ask("admin", "POST", scopes, "name=x")
	assert.JSONEq(t, `{"uid":"3e2"}`, text, "ids of another manager are not used again")
	assert.Contains(t, k.manifest, `"name":"x","uid":"3e9"`)
}

func TestARestoreRefusesUnknownFieldsAndNothingElse(t *testing.T) {
	ask := serve(t, &keeper{manifest: `{"uid":"0","scopes":[{"name":"_default","uid":"0","collections":[]}]}`})
	for _, c := range []struct {
		body, answer string
	}{
		{`{"ADD": [{"Name": "a"}]}`, `{"uid":"1"}`},
		{`{"add": [{"name": "a"}], "add": [{"name": "b"}]}`, `{"uid":"2"}`},
		{"{\"drop\": [\"\xff\"], \"add\": [{\"name\": \"c\"}]}", `{"uid":"3"}`},
		{`{"add": [{"name": "d"}]} and more`, `{"uid":"4"}`},
		{`{"add": [{"name": "e", "ttl": 1}]}`, "cannot read the request"},
		{``, "cannot read the request"},
	} {
		_, answer := ask(t.Context(), "admin", "", http.MethodPatch, "/pools/default/buckets/orders/scopes", c.body)
		assert.Contains(t, answer, c.answer, c.body)
	}
}
