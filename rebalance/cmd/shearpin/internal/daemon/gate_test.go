package daemon

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/users"
	"github.com/shearpin/shearpin/test/long"
)

const gatePassword = "a long password"

// gatedNode is an embedded node with the daemon's files, and its keeper. The user shop may use the
// bucket orders, and the user reports all buckets.
type gatedNode struct {
	*Config
	t      *testing.T
	node   *kvnode.Node
	keeper *Keeper
	list   users.List
}

// startGated returns a node that has admitted the buckets orders and stock, has restarted, and has
// loaded them again.
func startGated(t *testing.T) *gatedNode {
	long.Only(t)
	g := &gatedNode{t: t, Config: &Config{
		Command: Embedded, Folder: t.TempDir(), Listen: "127.0.0.1:0",
		Local: "127.0.0.1:0", User: "manager", Passwords: []string{gatePassword},
	}}
	g.prepareStart()
	var err error
	g.node, err = kvnode.Start(kvnode.Options{
		Name: "n0", PasswordFile: g.path(passwordsFile), RBACFile: g.path(privilegesFile), Log: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, g.node.Close()) })
	g.Local = g.node.Addr()
	g.restartAgent()
	g.addUser("shop", "bucket_full_access:orders")
	g.addUser("reports", "data_reader:*")
	for _, bucket := range []string{"orders", "stock"} {
		g.load(bucket)
		g.admit(bucket)
	}
	g.restartEngine()
	g.load("orders")
	g.load("stock")
	return g
}

func (g *gatedNode) prepareStart() {
	running, err := g.prepare(g.t.Context())
	require.NoError(g.t, err)
	unlock(running)
}

func (g *gatedNode) restartEngine() {
	g.node.Kill()
	if client := g.keeper.client; client != nil {
		<-client.Done()
	}
	g.prepareStart()
	require.NoError(g.t, g.node.Restart())
}

func (g *gatedNode) restartAgent() {
	g.keeper = NewKeeper(g.Config)
	g.t.Cleanup(g.keeper.disconnect)
}

func (g *gatedNode) addUser(name string, role cluster.Role) {
	var err error
	g.list, err = g.list.Add(cluster.NewUser{Name: name, Password: gatePassword, Roles: []cluster.Role{role}})
	require.NoError(g.t, err)
	hashes, privileges, err := g.list.Files()
	require.NoError(g.t, err)
	require.NoError(g.t, g.keeper.SetUsers(g.t.Context(), hashes, privileges))
}

func (g *gatedNode) connect(user, bucket string) (*kv.Client, error) {
	client, err := kv.Connect(g.t.Context(), kv.Endpoint{
		Node: "n0", Addr: g.Local, Credentials: kv.Credentials{User: user, Password: gatePassword},
	}, bucket)
	if err == nil {
		g.t.Cleanup(func() { _ = client.Close() })
	}
	return client, err
}

func (g *gatedNode) manager(bucket string) *kv.Client {
	client, err := g.connect(g.User, bucket)
	require.NoError(g.t, err)
	return client
}

func (g *gatedNode) load(bucket string) {
	require.NoError(g.t, g.manager("").CreateBucket(g.t.Context(), bucket, "max_vbuckets=1;data_traffic_enabled=false"))
	require.NoError(g.t, g.manager(bucket).SetVBucket(g.t.Context(), 0, mcbp.VBucketActive, nil))
}

func (g *gatedNode) admit(bucket string) {
	require.NoError(g.t, g.manager(bucket).EnableTraffic(g.t.Context()))
	g.keeper.AfterAdmission(g.t.Context(), bucket)
}

// check is one round of Run.
func (g *gatedNode) check() {
	require.NoError(g.t, g.keeper.withLock(g.t.Context(), func(ctx context.Context) error {
		_, err := g.keeper.update(ctx)
		require.NoError(g.t, err)
		return g.keeper.openBuckets(ctx)
	}))
}

// selectable returns the loaded buckets that a user can select.
func (g *gatedNode) selectable(user string) (buckets []string) {
	client, err := g.connect(user, "")
	require.NoError(g.t, err)
	for _, bucket := range g.node.Buckets() {
		if err := client.SelectBucket(g.t.Context(), bucket); err == nil {
			buckets = append(buckets, bucket)
		} else {
			require.ErrorIs(g.t, err, mcbp.StatusNoAccess)
		}
	}
	return buckets
}

func TestApplicationsAreBlockedAfterEngineStartUntilBucketIsAdmitted(t *testing.T) {
	g := startGated(t)
	g.addUser("late", "data_reader:*")
	g.check()
	for _, user := range []string{"shop", "reports", "late"} {
		assert.Empty(t, g.selectable(user), user)
	}

	g.admit("stock")
	assert.Empty(t, g.selectable("shop"))
	assert.Equal(t, []string{"stock"}, g.selectable("reports"))
	g.load("new")
	g.admit("new")
	assert.Equal(t, []string{"new", "stock"}, g.selectable("reports"))

	g.restartEngine()
	g.load("orders")
	g.load("new")
	g.check()
	assert.Empty(t, g.selectable("reports"), "whether or not the last start had opened them")
	g.admit("orders")
	assert.Equal(t, []string{"orders"}, g.selectable("shop"))
}

func TestBucketIsOpenedEvenIfAgentDiedDuringAdmission(t *testing.T) {
	g := startGated(t)
	require.NoError(t, g.manager("orders").EnableTraffic(t.Context()))
	g.restartAgent()
	g.check()
	assert.Equal(t, []string{"orders"}, g.selectable("reports"))
}

func TestAnOpenBucketStaysOpenWhileItsWritesAreBlocked(t *testing.T) {
	g := startGated(t)
	g.admit("orders")
	reports, err := g.connect("reports", "orders")
	require.NoError(t, err)
	require.NoError(t, g.manager("orders").DisableTraffic(t.Context()))
	g.restartAgent()
	g.check()
	g.admit("stock")
	_, err = reports.Get(t.Context(), 0, "missing")
	assert.ErrorIs(t, err, mcbp.StatusTemporaryFailure)
}

// Release 0.6 writes the privileges without a gate. Applications may be connected by the time that
// the agent is upgraded again.
func TestBucketsThatAnOlderAgentHasOpenedStayOpen(t *testing.T) {
	g := startGated(t)
	require.NoError(t, os.WriteFile(g.path(privilegesFile), []byte(`{
		"@shearpin-keeper": {"domain": "local", "privileges": ["NodeSupervisor"], "buckets": {}},
		"reports": {"domain": "local", "privileges": [], "buckets": {"*": ["Read"]}}}`), 0o600))
	g.restartAgent()
	g.check()
	assert.Equal(t, []string{"orders", "stock"}, g.selectable("reports"))

	g.restartEngine()
	g.load("orders")
	assert.Empty(t, g.selectable("reports"))
}

// The engine dies after it has said that a bucket is admitted, and its next start has written the
// files before the agent does.
func TestStaleAdmissionDoesNotOpenBucketAfterEngineRestart(t *testing.T) {
	g := startGated(t)
	g.check()
	g.prepareStart()
	g.admit("orders")
	assert.Equal(t, []string{"orders", "stock"}, g.readGate().Closed)
}

// A node that is added back gets the map first. The rebalance then loads its outdated actives.
func TestAConfigOnlyBucketStaysClosed(t *testing.T) {
	g := startGated(t)
	g.restartEngine()
	require.NoError(t, g.manager("").SetClusterConfig(t.Context(), "orders", 1, 1, []byte("{}")))
	g.check()
	g.load("orders")
	assert.Empty(t, g.selectable("shop"))
	g.admit("orders")
	assert.Equal(t, []string{"orders"}, g.selectable("shop"))
}

// Applications may log in as the manager's user.
func TestTheManagersUserCannotUseDocumentsOfAClosedBucket(t *testing.T) {
	g := startGated(t)
	manager := g.manager("orders")
	_, err := manager.Get(t.Context(), 0, "missing")
	assert.ErrorIs(t, err, mcbp.StatusNoAccess)
	answer, err := manager.Do(t.Context(), &mcbp.Packet{Opcode: mcbp.OpDelete, Key: []byte("missing")})
	require.NoError(t, err)
	assert.Equal(t, mcbp.StatusNoAccess, answer.Status())
	closed, err := manager.FailoverLog(t.Context(), 0)
	require.NoError(t, err, "a manager has to check the copies")

	g.admit("orders")
	_, err = manager.Get(t.Context(), 0, "missing")
	assert.ErrorIs(t, err, mcbp.StatusKeyNotFound)
	open, err := manager.FailoverLog(t.Context(), 0)
	require.NoError(t, err)
	assert.Equal(t, open, closed)
}

// useSpare is what remains when the disk has no room for a new file.
func TestTheGateCanBeChangedWithoutNewBlocks(t *testing.T) {
	path := filepath.Join(t.TempDir(), privilegesFile)
	require.NoError(t, replaceWithSpare(path, []byte(`{"state": "open"}`)))
	for _, text := range []string{`{"state": "closed, and longer"}`, `{"state": "open"}`} {
		spare, err := os.Stat(path + spareSuffix)
		require.NoError(t, err)
		require.NoError(t, useSpare(path, []byte(text)))
		now, err := os.Stat(path)
		require.NoError(t, err)
		assert.True(t, os.SameFile(spare, now))
		assert.Equal(t, spare.Size(), now.Size())
		written, err := os.ReadFile(path)
		require.NoError(t, err)
		assert.JSONEq(t, text, string(written))
	}
}
