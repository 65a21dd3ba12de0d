package interop

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// hosts is a cluster that `shearpin init --host` has written. Its machines are loopback addresses.
type hosts struct {
	*processCluster
	engines, agents, managers, etcd []*process
	// port and system are the engines' ports, local their unencrypted addresses, and management the
	// manager's port for SDKs.
	port, system, agent, management string
	local                           []string
	// control and monitoring are the ports on which managers and agents serve metrics.
	control, monitoring string
	trusted             *x509.CertPool
	// sdkOptions ends the connection string of SDKs.
	sdkOptions string
}

func hostAddress(i int) string { return fmt.Sprint("127.0.0.", i+1) }

func startHosts(t *testing.T) *hosts {
	h := initHosts(newEmptyCluster(t), 3, 1, "vbuckets: 1024", "vbuckets: 16")
	h.start()
	return h
}

// initHosts writes a cluster's files, and changes their ports and paths so that one machine can run
// it. edits are pairs of old and new text for cluster.yaml. Several managers need -etcd.
func initHosts(pc *processCluster, nodes, managers int, edits ...string) *hosts {
	t := pc.t
	h := &hosts{
		processCluster: pc, port: freePort(t), system: freePort(t),
		agent: freePort(t), management: freePort(t), trusted: x509.NewCertPool(),
	}
	args := []string{"init", "--managers", strconv.Itoa(managers), "--bucket", "orders", "--daemon", cmp.Or(*engine, "embedded")}
	args = append(args, "--replicas", strconv.Itoa(min(1, nodes-1))) // faults are harder with one; tests that want two edit the file
	for i := range nodes {
		args = append(args, "--host", fmt.Sprint("n", i, "=", hostAddress(i)))
	}
	h.run(args...)
	require.True(t, h.trusted.AppendCertsFromPEM([]byte(h.read("cluster/n0/ca.pem"))))
	h.control, h.monitoring = freePort(t), freePort(t)
	ports := []string{
		"11206", h.system, ":11207", ":" + h.port, ":11220", ":" + h.agent, ":18091", ":" + h.management,
		":8092", ":" + h.control, ":8093", ":" + h.monitoring, ":2379", ":" + freePort(t), ":2380", ":" + freePort(t),
	}
	for i := range nodes {
		name := fmt.Sprint("n", i)
		dir := h.path("cluster/" + name)
		localise := func(file string, pairs ...string) string {
			h.edit(dir+"/"+file, slices.Concat(pairs, ports, []string{"0.0.0.0", hostAddress(i)})...)
			return dir + "/" + file
		}
		h.local = append(h.local, freeAddress(t))
		// clients use another port, and an agent reaches its own engine directly
		system, systemLink := h.slowLink(hostAddress(i) + ":" + h.system)
		listen, agentLink := h.slowLink(hostAddress(i) + ":" + h.agent)
		file := localise("agent.yaml", "/var/lib/shearpin-agent/", "", "/var/lib/shearpin-engine", "engine\n  local: "+h.local[i],
			"0.0.0.0:11206", system, "0.0.0.0:11220", listen)
		h.run("agent", "--check", "--config", file)
		engine := h.process(&process{
			name: name, command: []string{h.path("shearpin"), "engine", "--config", file}, ready: dir + "/engine/passwords.json",
		})
		agent := h.shearpin("agent-"+name, "agent", "--config", file)
		engine.env, engine.slowLink, agent.slowLink = h.slowDisk(), systemLink, agentLink
		h.engines, h.agents = append(h.engines, engine), append(h.agents, agent)
		if i >= managers {
			continue
		}
		manager, socket := "manager", "c.sock"
		if i > 0 {
			manager, socket = "standby-"+name, name+".sock"
		}
		file = localise("cluster.yaml", append(edits, "/var/lib/shearpin/", "", "/run/shearpin/shearpin.sock", h.path(socket))...)
		h.managers = append(h.managers, h.shearpin(manager, "serve", "--config", file))
		if managers == 1 {
			h.run("serve", "--check", "--config", file)
			continue
		}
		command := []string{*etcd, "--config-file", localise("etcd.yaml", "/var/lib/shearpin-etcd", "etcd")}
		h.etcd = append(h.etcd, h.process(&process{name: "etcd-" + name, command: command, dir: dir, ready: dir + "/etcd/member/snap/db"}))
	}
	h.nodes, h.manager = slices.Concat(h.etcd, h.agents, h.engines), h.managers[0]
	return h
}

// start returns when the cluster is healthy. The first manager is the leader.
func (h *hosts) start() {
	for _, p := range append(h.nodes, h.manager) {
		p.start()
	}
	h.eventually("the bucket is there", func() error {
		_, err := h.command("buckets", "map", "orders")
		return err
	})
	for _, p := range h.managers[1:] {
		p.start()
	}
	h.must("wait", "--healthy")
}

func (h *hosts) read(name string) string {
	text, err := os.ReadFile(h.path(name))
	require.NoError(h.t, err)
	return string(text)
}

func (h *hosts) edit(path string, pairs ...string) {
	text, err := os.ReadFile(path)
	require.NoError(h.t, err)
	require.NoError(h.t, os.WriteFile(path, []byte(strings.NewReplacer(pairs...).Replace(string(text))), 0o600))
}

// try runs a command that needs no manager.
func (h *hosts) try(args ...string) (string, error) {
	command := exec.CommandContext(h.t.Context(), h.path("shearpin"), args...)
	command.Dir = h.dir
	output, err := command.CombinedOutput()
	return string(output), err
}

func (h *hosts) run(args ...string) {
	output, err := h.try(args...)
	require.NoError(h.t, err, output)
}

func (h *hosts) must(args ...string) string {
	out, err := h.command(args...)
	require.NoError(h.t, err)
	return string(out)
}

// user runs a command that makes a password, and returns the login.
func (h *hosts) user(command, name string, flags ...string) kv.Credentials {
	var answer struct{ Password string }
	require.NoError(h.t, json.Unmarshal([]byte(h.must(append([]string{"users", command, name, "--json"}, flags...)...)), &answer))
	return kv.Credentials{User: name, Password: answer.Password}
}

func (h *hosts) endpoint(node int, login kv.Credentials) kv.Endpoint {
	return kv.Endpoint{
		Node: fmt.Sprint("n", node), Addr: net.JoinHostPort(hostAddress(node), h.port), Credentials: login,
		TLS: &tls.Config{RootCAs: h.trusted, MinVersion: tls.VersionTLS12},
	}
}

func (h *hosts) login(at kv.Endpoint, bucket string) error {
	client, err := kv.Connect(h.t.Context(), at, bucket)
	if err != nil {
		return err
	}
	return client.Close()
}

func (h *hosts) sdk(login kv.Credentials) *gocb.Bucket {
	cluster := h.connectSDK(login)
	h.t.Cleanup(func() { _ = cluster.Close(nil) })
	return cluster.Bucket("orders")
}

func (h *hosts) connectSDK(login kv.Credentials) *gocb.Cluster {
	cluster, err := connectCluster("couchbases://"+h.endpoint(0, login).Addr+h.sdkOptions, gocb.ClusterOptions{
		Username: login.User, Password: login.Password, SecurityConfig: gocb.SecurityConfig{TLSRootCAs: h.trusted},
		TimeoutsConfig: gocb.TimeoutsConfig{KVTimeout: time.Minute}, // a durable write cannot wait much longer
	})
	require.NoError(h.t, err)
	return cluster
}

// write keeps an unmodified SDK writing. No request may fail.
func (h *hosts) write(login kv.Credentials) (stop func()) {
	documents := h.sdk(login).DefaultCollection()
	_, err := documents.Upsert("durable", 1, &gocb.UpsertOptions{DurabilityLevel: gocb.DurabilityLevelMajority})
	require.NoError(h.t, err)
	ctx, cancel := context.WithCancel(h.t.Context())
	var writing sync.WaitGroup
	writing.Go(func() {
		ticks := time.NewTicker(10 * time.Millisecond)
		defer ticks.Stop()
		for i := 0; ctx.Err() == nil && err == nil; i++ {
			_, err = documents.Upsert(fmt.Sprint("key", i%100), i, nil)
			<-ticks.C
		}
	})
	return func() {
		cancel()
		writing.Wait()
		require.NoError(h.t, err)
	}
}

// The subtests share one cluster, and run in order.
func TestAClusterFromInit(t *testing.T) {
	h := startHosts(t)
	h.run("set", "orders", "first", "1", "--durable", "--config", "cluster/n0/cluster.yaml")
	for _, step := range []struct {
		name string
		run  func(*hosts, *testing.T)
	}{
		{"a second engine is refused", (*hosts).secondEngine},
		{"roles", (*hosts).roles},
		{"a password is rotated", (*hosts).rotation},
		{"agents, secrets and certificates are replaced under load", (*hosts).replacement},
		{"files are copied over TLS", (*hosts).files},
		{"a node that was down", (*hosts).absence},
	} {
		if !t.Run(step.name, func(inner *testing.T) {
			h.t = inner
			defer func() { h.t = t }()
			step.run(h, inner)
		}) {
			return
		}
	}
}

func (h *hosts) files(t *testing.T) {
	h.must("buckets", "create", "stock", "--vbuckets", "1", "--replicas", "0", "--eviction", "full_eviction", "--copy", "files")
	h.run("set", "stock", "first", "1", "--config", "cluster/n0/cluster.yaml")
	h.must("buckets", "edit", "stock", "--replicas", "2")
	h.eventually("the document is on disk", func() error { // only then do engines count it
		if plan := h.must("plan"); !strings.Contains(plan, "stock: 2 of 2 new copies will be copied as files") {
			return errors.New(plan)
		}
		return nil
	})
	var report rebalance.Report
	require.NoError(t, json.Unmarshal([]byte(h.must("rebalance", "--json")), &report))
	require.Len(t, report.Buckets[1].VBuckets[0].Copies, 2)
	for _, built := range report.Buckets[1].VBuckets[0].Copies {
		assert.Equal(t, rebalance.CopyFiles, built.By, built.NoFiles)
	}
	h.must("buckets", "delete", "stock", "--yes")
}

func (h *hosts) secondEngine(t *testing.T) {
	output, err := h.try("engine", "--config", "cluster/n1/agent.yaml")
	require.Error(t, err)
	assert.Contains(t, output, "an engine is already running")
}

func (h *hosts) roles(t *testing.T) {
	request := func(p mcbp.Packet) func(kv.Credentials) error {
		return func(login kv.Credentials) error {
			client, err := kv.Connect(t.Context(), h.endpoint(0, login), "orders")
			require.NoError(t, err)
			defer client.Close()
			answer, err := client.Do(t.Context(), &p)
			require.NoError(t, err)
			if answer.Status() == mcbp.StatusNoAccess { // privileges are checked before the vbucket and the key
				return mcbp.StatusNoAccess
			}
			require.NotEqual(t, mcbp.StatusInvalid, answer.Status())
			return nil
		}
	}
	requests := map[string]func(kv.Credentials) error{
		"get":    request(mcbp.Packet{Opcode: mcbp.OpGet, Key: []byte("k")}),
		"set":    request(mcbp.Packet{Opcode: mcbp.OpSet, Key: []byte("k"), Extras: make([]byte, 8)}),
		"add":    request(mcbp.Packet{Opcode: mcbp.OpAdd, Key: []byte("k"), Extras: make([]byte, 8)}),
		"delete": request(mcbp.Packet{Opcode: mcbp.OpDelete, Key: []byte("k")}),
		"count":  request(mcbp.Packet{Opcode: mcbp.OpIncrement, Key: []byte("k"), Extras: make([]byte, 20)}),
		"stats":  request(mcbp.Packet{Opcode: mcbp.OpStat, Key: []byte("uuid")}),
		"admin":  request(mcbp.Packet{Opcode: mcbp.OpEnableTraffic}),
		"stream": func(login kv.Credentials) error {
			conn, err := kv.OpenDCP(t.Context(), h.endpoint(0, login), kv.DCPOpen{Bucket: "orders", Name: "test", Role: kv.Producer})
			if err == nil {
				kv.Abort(conn)
			}
			return err
		},
		"scope": func(login kv.Credentials) error {
			bucket := h.sdk(login)
			require.NoError(t,
				bucket.WaitUntilReady(killTimeout, &gocb.WaitUntilReadyOptions{ServiceTypes: []gocb.ServiceType{gocb.ServiceTypeKeyValue}}))
			err := bucket.CollectionsV2().CreateScope("scope", nil)
			if err != nil && strings.Contains(err.Error(), "may not change collections") {
				return mcbp.StatusNoAccess
			}
			return err
		},
	}
	for role, allowed := range map[string]string{
		"data_reader": "get", "data_writer": "set add delete", "data_dcp_reader": "get stats stream",
		"bucket_full_access": "get set add delete count stats stream", "scope_admin": "scope",
	} {
		login := h.user("add", role, "--role", role+":orders")
		for name, do := range requests {
			if err := do(login); strings.Contains(allowed, name) {
				assert.NoError(t, err, "%s: %s", role, name)
			} else {
				assert.ErrorIs(t, err, mcbp.StatusNoAccess, "%s: %s", role, name)
			}
		}
	}
	conn, err := kv.OpenDCP(t.Context(), h.endpoint(0, h.user("add", "streamer", "--role", "data_dcp_reader:*")), kv.DCPOpen{
		Bucket: "orders", Name: "revoked", Role: kv.Producer,
	})
	require.NoError(t, err)
	defer kv.Abort(conn)
	h.must("users", "remove", "streamer")
	require.NoError(t, conn.SetReadDeadline(time.Now().Add(killTimeout)))
	_, err = io.Copy(io.Discard, conn)
	require.NotErrorIs(t, err, os.ErrDeadlineExceeded, "the DCP connection of a removed user stays open")

	login := h.user("add", "elsewhere", "--role", "data_reader:other")
	require.ErrorIs(t, h.login(h.endpoint(0, login), "orders"), mcbp.StatusNoAccess)
	h.must("users", "edit", "elsewhere", "--role", "data_reader:*", "--role", "data_writer:orders")
	assert.NoError(t, requests["count"](login), "the roles for * and for the bucket add up")
}

func (h *hosts) rotation(t *testing.T) {
	old := h.user("add", "shop", "--role", "data_writer:orders")
	defer h.write(old)()
	check := func(login kv.Credentials, want error) {
		for i, mechanism := range []kv.Mechanism{"SCRAM-SHA512", "SCRAM-SHA256", "SCRAM-SHA1", "PLAIN"} {
			at := h.endpoint(i%3, login)
			at.Mechanisms = []kv.Mechanism{mechanism}
			assert.ErrorIs(t, h.login(at, "orders"), want, mechanism)
		}
	}
	next := h.user("password", "shop", "--keep-old")
	check(old, nil)
	check(next, nil)
	assert.Regexp(t, `shop +2 +data_writer:orders`, h.must("users"))
	h.must("users", "password", "shop", "--drop-old")
	check(old, mcbp.StatusAuthError)
	check(next, nil)
	check(kv.Credentials{User: "nobody", Password: next.Password}, mcbp.StatusAuthError)
	for _, text := range []string{
		h.read("manager.log"), h.must("events"), h.read("cluster/n0/shearpin.db"), h.read("cluster/n1/engine/users.json"),
	} {
		assert.Contains(t, text, "shop")
		assert.NotContains(t, text, old.Password)
		assert.NotContains(t, text, next.Password)
	}
}

func (h *hosts) replacement(t *testing.T) {
	defer h.write(h.user("add", "load", "--role", "bucket_full_access:*"))()
	h.agents[1].kill()
	h.agents[1].start()

	old := h.clusterLogin()
	next := kv.Credentials{User: old.User, Password: "the next password"}
	everywhere := func(first, second, accepted, refused kv.Credentials) {
		for i, agent := range h.agents {
			dir := h.path(fmt.Sprint("cluster/n", i))
			require.NoError(t, errors.Join(os.WriteFile(dir+"/password", []byte(first.Password), 0o600),
				os.WriteFile(dir+"/second", []byte(second.Password), 0o600)))
			h.edit(dir+"/agent.yaml", "  second_password_file: second\n", "", "daemon:\n", "daemon:\n  second_password_file: second\n")
			agent.signal("HUP")
			h.eventually("the engine has the passwords", func() error {
				if h.login(h.endpoint(i, refused), "") == nil {
					return errors.New("it accepts too much")
				}
				return h.login(h.endpoint(i, accepted), "")
			})
		}
	}
	everywhere(old, next, next, kv.Credentials{User: old.User, Password: "wrong"})
	everywhere(next, next, next, old)
	h.must("reload")

	serial := func() string {
		at := h.endpoint(2, next)
		conn, err := (&tls.Dialer{Config: at.TLS}).DialContext(t.Context(), "tcp", at.Addr)
		require.NoError(t, err)
		defer conn.Close()
		return conn.(*tls.Conn).ConnectionState().PeerCertificates[0].SerialNumber.String()
	}
	before := serial()
	h.run("machines", "renew", "--script")
	h.eventually("the engine has its new certificate", func() error {
		if serial() == before {
			return errors.New("it has the old one")
		}
		return nil
	})
	h.must("wait", "--healthy")
}

func (h *hosts) absence(t *testing.T) {
	stays, leaves := h.user("add", "stays", "--role", "data_reader:orders"), h.user("add", "leaves", "--role", "data_reader:orders")
	h.agents[2].kill()
	h.engines[2].kill()
	_, err := h.command("users", "remove", "leaves")
	require.ErrorContains(t, err, "n2 has not confirmed the latest user changes")
	assert.Contains(t, h.must("status"), "n2 has not confirmed the latest user changes")
	require.ErrorIs(t, h.login(h.endpoint(1, leaves), ""), mcbp.StatusAuthError)

	h.engines[2].start()
	h.eventually("the engine has its users without an agent", func() error {
		return h.login(kv.Endpoint{Node: "n2", Addr: h.local[2], Credentials: stays}, "")
	})
	h.agents[2].start()
	h.must("wait", "--healthy")
	require.NoError(t, h.login(h.endpoint(2, stays), "orders"))
	require.ErrorIs(t, h.login(h.endpoint(2, leaves), "orders"), mcbp.StatusAuthError)
}
