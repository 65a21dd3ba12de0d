package config_test

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/store"
)

func TestCheckRejectsConfigThatFailsManagerStartup(t *testing.T) {
	const file = "nodes: [{name: n0, addr: '127.0.0.1:1'}]\nstore: shearpin.db\n"
	const socket, token = "control: {socket: s}\n", ", token_file: token}\n"
	dir := agentFolder(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "token"), []byte(strings.Repeat("x", 16)), 0o600))
	for text, want := range map[string]string{
		file + socket +
			"tls: {ca: ca.pem}\nmanagement: {listen: '127.0.0.1:8091'}": "management.certificate: is missing",
		file + socket + `credentials: {user: "a\0b", password_file: token}`: "contains NUL",
		file + socket + "management: {listen: '127.0.0.1:80910'}":           "management.listen: ",
		file + "control: {listen: '127.0.0.1:809o'" + token:                 "control.listen: ",
		file + "control: {listen: '127.0.0.1:8092'" + token +
			"management: {listen: ':8092', advertise: 'a:1'}": "is also the port of control.listen",
		strings.Replace(file, ":1'", ":+1'", 1) + socket: "nodes[0].addr: ",
	} {
		path := filepath.Join(dir, "cluster.yaml")
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		_, _, err := config.Check(path)
		require.ErrorContains(t, err, want, text)
	}
}

func TestCheckRefusesAStoreOfAnotherCluster(t *testing.T) {
	dir := t.TempDir()
	kept, err := store.OpenFile(filepath.Join(dir, "shearpin.db"))
	require.NoError(t, err)
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{
		Store: kept, Nodes: []rebalance.Node{{Name: "other", Addr: "127.0.0.1:2"}}, Management: rebalance.Management{Disabled: true},
		Dial: func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed },
	})
	require.NoError(t, err)
	require.NoError(t, errors.Join(cluster.Close(t.Context()), kept.Close()))
	path := filepath.Join(dir, "cluster.yaml")
	require.NoError(t,
		os.WriteFile(path, []byte("nodes: [{name: n0, addr: '127.0.0.1:1'}]\nstore: shearpin.db\ncontrol: {socket: s}"), 0o600))
	_, _, err = config.Check(path)
	require.ErrorContains(t, err, "belongs to another cluster")
}

func TestCheckRejectsConfigThatFailsAgentStartup(t *testing.T) {
	const file = "node: n1\nengine: 127.0.0.1:1\nstate: agent.state\n"
	const listen, engine = "listen: 127.0.0.1:2\n", "credentials: {user: a, password: b}\ndaemon: {command: embedded, folder: ., "
	dir := t.TempDir()
	other, err := rebalance.OpenAgent(t.Context(), rebalance.AgentConfig{
		Node: "n2", Engine: "127.0.0.1:1", Listen: "127.0.0.1:0", State: filepath.Join(dir, "n2.state"),
		Dial: func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed },
	})
	require.NoError(t, err)
	require.NoError(t, other.Close(t.Context()))
	for text, want := range map[string]string{
		file + listen + `credentials: {user: a, password: "b\0"}`:      "contains NUL",
		file + "listen: 127.0.0.1:112200":                              "listen: ",
		file + "listen: unix:" + dir + "/none/s":                       "listen: ",
		file + "listen: unix:" + dir + "/agent.yaml":                   "is not a socket",
		file + listen + "monitoring: {listen: '127.0.0.1:2'}":          "is also the port of listen",
		file + listen + engine + "listen: '0.0.0.0:11209'}":            "is also the port of daemon.listen",
		file + listen + engine + "listen: '0.0.0.0:http'}":             "daemon.listen: ",
		strings.Replace(file, "agent.state", "n2.state", 1) + listen:   "belongs to the agent of n2",
		strings.Replace(file, "agent.state", "agent.yaml", 1) + listen: "state: ",
	} {
		path := filepath.Join(dir, "agent.yaml")
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		_, _, err := config.CheckAgent(path)
		require.ErrorContains(t, err, want, text)
	}
}

func TestCheckOnlyWarnsOfSpaceInExistingMemberName(t *testing.T) {
	dir := t.TempDir()
	kept, err := store.OpenFile(filepath.Join(dir, "shearpin.db"))
	require.NoError(t, err)
	require.NoError(t, catalog.NewMembers(rebalance.Config{Store: kept}).Change(t.Context(), func(doc *catalog.ClusterDocument) error {
		doc.Members = []rebalance.Member{{Name: "old one", Addr: "127.0.0.1:1", Membership: rebalance.Active}}
		return nil
	}))
	require.NoError(t, kept.Close())
	check := func(name string) (config.Errors, error) {
		path := filepath.Join(dir, "cluster.yaml")
		require.NoError(t,
			os.WriteFile(path, []byte("nodes: [{name: "+name+", addr: '127.0.0.1:1'}]\nstore: shearpin.db\ncontrol: {socket: s}"), 0o600))
		_, warnings, err := config.Check(path)
		return warnings, err
	}
	warnings, err := check("old one")
	require.NoError(t, err)
	require.ErrorContains(t, warnings, "must not contain blanks")
	warnings, err = check("new one")
	require.ErrorContains(t, err, "must not contain blanks")
	require.Empty(t, warnings)
}
