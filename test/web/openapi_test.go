package web

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers/legacy"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// validatingClient returns a client whose requests and answers must be as openapi.json says. By the
// end of the test each operation must have succeeded.
func (m *testManager) validatingClient() *client.Client {
	loader := openapi3.NewLoader()
	doc, err := loader.LoadFromFile("../../rebalance/client/openapi.json")
	require.NoError(m, err)
	require.NoError(m, doc.Validate(loader.Context))
	for _, schema := range doc.Components.Schemas { // clients must tolerate new fields, but none may be missing here
		if schema.Value.Type.Is("object") {
			schema.Value.WithoutAdditionalProperties()
		}
	}
	router, err := legacy.NewRouter(doc)
	require.NoError(m, err)

	var succeeded sync.Map
	manager := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: m.addr})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		route, names, err := router.FindRoute(r)
		if !assert.NoError(m, err, r.URL) {
			return
		}
		request := &openapi3filter.RequestValidationInput{Request: r, PathParams: names, Route: route, Options: &openapi3filter.Options{
			AuthenticationFunc: openapi3filter.NoopAuthenticationFunc, IncludeResponseStatus: true,
		}}
		assert.NoError(m, openapi3filter.ValidateRequest(r.Context(), request), r.URL)
		// Generated clients name no type if the operation has no body, and may name a
		// charset if it has one.
		if r.Header.Set("Content-Type", "application/json; charset=utf-8"); route.Operation.RequestBody == nil {
			r.Header.Del("Content-Type")
		}
		answer := httptest.NewRecorder()
		manager.ServeHTTP(answer, r)
		m.checkAnswer(request, answer)
		if answer.Code < http.StatusMultipleChoices {
			succeeded.Store(route.Operation.OperationID, true)
		}
		w.Header().Set("Content-Type", answer.Header().Get("Content-Type"))
		w.WriteHeader(answer.Code)
		_, _ = w.Write(answer.Body.Bytes())
	}))
	api := client.NewTCPClient(proxy.Listener.Addr().String(), adminToken)
	m.Cleanup(func() {
		api.Close()
		proxy.Close()
		if m.Failed() {
			return
		}
		for _, path := range doc.Paths.Map() {
			for _, operation := range path.Operations() {
				_, seen := succeeded.Load(operation.OperationID)
				assert.Equalf(m, !refusedOnly[operation.OperationID], seen, "whether %s has succeeded", operation.OperationID)
			}
		}
	})
	return api.WithReason("a test")
}

// refusedOnly are operations that would need a conflict, or a move at the right moment. They answer
// with their request, which is checked.
var refusedOnly = map[string]bool{"promote": true, "promoteKept": true, "abortMove": true}

func (m *testManager) checkAnswer(request *openapi3filter.RequestValidationInput, answer *httptest.ResponseRecorder) {
	at := request.Request.URL
	if answer.Header().Get("Content-Type") != "application/x-ndjson" {
		assert.NoError(m, openapi3filter.ValidateResponse(m.Context(), &openapi3filter.ResponseValidationInput{
			RequestValidationInput: request, Status: answer.Code, Header: answer.Header(), Options: request.Options,
			Body: io.NopCloser(bytes.NewReader(answer.Body.Bytes())),
		}), at)
		return
	}
	schema := request.Route.Operation.Responses.Status(answer.Code).Value.Content.Get("application/x-ndjson").Schema.Value
	for line := range bytes.Lines(answer.Body.Bytes()) {
		var object any
		if schema.Type.Is("object") && len(bytes.TrimSpace(line)) > 0 && assert.NoError(m, json.Unmarshal(line, &object), at) {
			assert.NoError(m, schema.VisitJSON(object), at)
		}
	}
}

func TestRealResponsesMatchOpenAPISpec(t *testing.T) {
	m := newTestManager(t, "shop")
	api, ctx := m.validatingClient(), t.Context()
	ok := func(_ any, err error) { t.Helper(); require.NoError(t, err) }
	refused := func(_ any, err error) { t.Helper(); require.ErrorAs(t, err, new(*client.Problem)) }
	finish := func(started client.Started, err error) string {
		t.Helper()
		require.NoError(t, err)
		for update, err := range api.Follow(ctx, started.ID) {
			ok(update, err)
		}
		return started.ID
	}
	poll := func() {
		t.Helper()
		ok(api.Ready(ctx))
		ok(api.Status(ctx))
		ok(api.Tree(ctx))
		ok(api.Nodes(ctx))
		ok(api.Buckets(ctx))
		ok(api.Map(ctx, "orders"))
		ok(api.Explain(ctx, "orders", 1))
		ok(api.ExplainKey(ctx, "orders", "a key"))
		ok(api.Reports(ctx))
		ok(api.Throttle(ctx))
		ok(api.PendingRetry(ctx))
		ok(api.Maintenance(ctx))
		ok(api.AutoFailover(ctx))
		ok(api.Incidents(ctx))
	}

	poll()
	ok(nil, api.Alive(ctx))
	ok(nil, api.Metrics(ctx, io.Discard))
	ok(nil, api.Backup(ctx, io.Discard))
	ok(nil, api.Diagnostics(ctx, "version", io.Discard))
	ok(api.Reload(ctx))
	ok(api.Janitor(ctx))
	ok(api.Adopt(ctx, "orders", client.Adopt{}))
	ok(api.SetAutoFailover(ctx, cluster.AutoFailoverSettings{Mode: cluster.AutoFailoverOff}))
	ok(api.ResetAutoFailover(ctx))
	ok(api.CancelRebuild(ctx))
	ok(api.StartMaintenance(ctx, time.Hour))
	poll()
	ok(api.EndMaintenance(ctx))

	ok(api.CreateBucket(ctx, client.Bucket{Name: "carts", VBuckets: 8, Replicas: new(1)}))
	ok(api.CheckBucketEdit(ctx, "carts", cluster.BucketEdit{Replicas: new(3)}))
	ok(api.EditBucket(ctx, "carts", cluster.BucketEdit{Replicas: new(2), Compaction: &cluster.BucketCompaction{Threshold: 50}}))
	ok(api.CreateCollection(ctx, "carts", cluster.Collection{Name: "_default.open"}))
	ok(api.EditCollection(ctx, "carts", client.CollectionEdit{Name: "_default.open", MaxTTL: new(int64(60))}))
	ok(api.Collections(ctx, "carts"))
	ok(api.DeleteCollection(ctx, "carts", client.CollectionDeletion{Name: "_default.open", Confirm: true}))
	ok(api.AcknowledgeLosses(ctx, "carts"))
	ok(nil, api.RecordBackup(ctx, "carts", cluster.BackupAttempt{Error: "the disk is full"}))
	ok(nil, api.SetReplacement(ctx, cluster.Replacement{Unfinished: true}))
	ok(nil, api.SetRollingRestart(ctx, cluster.RollingRestart{Unfinished: true}))
	ok(nil, api.SetRestoring(ctx, cluster.Restoring{From: "another"}))
	poll()
	ok(api.FlushBucket(ctx, "carts", client.Erase{Confirm: true}))
	ok(api.DeleteBucket(ctx, "carts", client.Erase{Confirm: true}))
	m.createForeignBucket("theirs")
	ok(api.Janitor(ctx))
	poll()
	ok(nil, api.IgnoreBucket(ctx, "theirs"))
	refused(api.DeleteBucket(ctx, "orders", client.Erase{}))
	refused(api.Promote(ctx, "orders", client.Promotion{VB: 1, Node: "n0"}))

	ok(api.AddNode(ctx, m.node(3)))
	ok(api.EditNode(ctx, "n3", cluster.NodeEdit{External: new("gate:11210")}))
	ok(api.EditNodes(ctx, map[string]cluster.NodeEdit{"n3": {Weight: new(2)}}))
	m.plan.Arm()
	ok(api.Report(ctx, finish(api.Rebalance(ctx, client.RebalanceRequest{}))))
	poll()
	ok(nil, api.CancelRetry(ctx))
	ok(api.SetThrottle(ctx, cluster.Throttle{BytesPerSecond: slowly}))
	ok(api.Rebalance(ctx, client.RebalanceRequest{}))
	ok(api.Pause(ctx, client.Current))
	poll()
	refused(api.AbortMove(ctx, client.Current, client.Move{Bucket: "none"}))
	ok(api.Resume(ctx, client.Current))
	ok(api.Stop(ctx, client.Current))
	ok(api.EditThrottle(ctx, client.ThrottleEdit{MovesPerNode: new(2)}))
	ok(api.SetThrottle(ctx, cluster.Throttle{}))
	ok(api.Janitor(ctx))
	plan, err := api.Plan(ctx, client.RebalanceRequest{})
	ok(plan, err)
	finish(api.Rebalance(ctx, client.RebalanceRequest{Plan: plan}))
	ok(api.Verify(ctx, "orders", cluster.VerifyRequest{Documents: true, VBuckets: []uint16{1, 2}}))
	current, err := api.Map(ctx, "orders")
	ok(current, err)
	finish(api.KeepCopy(ctx, "orders", cluster.CopyChoice{Node: current[1].Active(), VBuckets: []uint16{1}, Confirm: true}))

	finish(api.GracefulFailover(ctx, []string{"n3"}))
	ok(api.AddBack(ctx, "n3", client.AddBack{}))
	finish(api.Rebalance(ctx, client.RebalanceRequest{}))
	require.NoError(t, m.nodes[1].Close())
	refused(api.CheckFailover(ctx, cluster.FailoverRequest{Nodes: []string{"n0", "n1", "n2"}}))
	ok(api.CheckFailover(ctx, cluster.FailoverRequest{Nodes: []string{"n1"}}))
	poll()
	ok(api.Failover(ctx, cluster.FailoverRequest{Nodes: []string{"n1"}}))
	poll()
	ok(nil, api.RemoveNodeWith(ctx, "n1", cluster.Removal{AllowLoss: true}))
	for event, err := range api.Events(ctx, 0, false) {
		ok(event, err)
	}

	members, err := api.Nodes(ctx)
	require.NoError(t, err)
	for _, member := range members { // users need agents
		agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{Node: member.Name, Engine: member.Addr, Listen: "127.0.0.1:0"})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, agent.Close(context.WithoutCancel(ctx))) })
		ok(api.EditNode(ctx, member.Name, cluster.NodeEdit{Agent: new(agent.Addr())}))
	}
	ok(api.AddUser(ctx, cluster.NewUser{Name: "shop", Roles: []cluster.Role{"data_reader:orders"}, Password: "the first password"}))
	ok(api.EditUser(ctx, "shop", cluster.UserEdit{Password: "the second password", KeepOld: true}))
	ok(api.Users(ctx))
	ok(api.RestoreUsers(ctx, cluster.SavedUsers{Accounts: []byte("{}")}))
	ok(api.RemoveUser(ctx, "shop"))
	refused(api.RemoveUser(ctx, "shop"))
}

// createForeignBucket creates a bucket with a document on n0, as another program might.
func (m *testManager) createForeignBucket(name string) {
	engine, err := kv.Connect(m.Context(), kv.Endpoint{Addr: m.nodes[0].Addr()}, "")
	require.NoError(m, err)
	defer engine.Close()
	require.NoError(m, engine.CreateBucket(m.Context(), name, "max_vbuckets=1"))
	require.NoError(m, engine.SelectBucket(m.Context(), name))
	require.NoError(m, engine.SetVBucket(m.Context(), 0, mcbp.VBucketActive, nil))
	_, err = engine.Set(m.Context(), 0, "key", nil, 0, 0, 0)
	require.NoError(m, err)
}
