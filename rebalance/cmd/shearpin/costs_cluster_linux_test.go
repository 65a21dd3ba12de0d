package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/users"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/engine/daemon"
	"github.com/shearpin/shearpin/test/seeds"
)

// The usual size. The buckets are small in vbuckets, so that ten of them fit on one machine.
const (
	usualDocuments   = 5000
	usualCollections = 20
	usualUsers       = 40
	usualHosts       = 5
	timedVBuckets    = "64"
)

var timedNodes = flag.Int("costs.nodes", 4, "the nodes in BenchmarkEveryFeature, including the spare one")

// timedCluster is a cluster as "init --host" writes it, moved to loopback. Each part is a process.
type timedCluster struct {
	b     *testing.B
	scale int
	dir   string
	// ports maps the default ports to free ones.
	ports map[string]string
	// managing are the manager and the agents.
	managing, engines []*os.Process
	login             kv.Credentials
	trust             *tls.Config
}

func startTimedCluster(b *testing.B, scale int) *timedCluster {
	dir, err := os.MkdirTemp("", "costs") //nolint:usetesting // the path of a socket must be short
	require.NoError(b, err)
	c := &timedCluster{b: b, scale: scale, dir: dir, ports: map[string]string{}}
	b.Cleanup(c.stop)
	for _, port := range []string{"8092", "8093", "11206", "11207", "11209", "11220", "18091"} {
		addr, err := daemon.FreeAddress(b.Context())
		require.NoError(b, err)
		_, c.ports[port], _ = net.SplitHostPort(addr)
	}
	layOut := []string{"init", "--managers=1", "--bucket=b0", "--replicas=2", "--quota=256MiB", "--folder=."}
	for n := range *timedNodes {
		layOut = append(layOut, fmt.Sprintf("--host=n%d=127.0.0.%d", n, n+1))
	}
	c.command(dir, append(layOut, "--daemon="+cmp.Or(os.Getenv("SHEARPIN_ENGINE"), "embedded"))...)
	for n := range *timedNodes {
		c.relocate(n, "agent.yaml")
		c.engines = append(c.engines, c.start(n, "engine", "agent.yaml"))
		c.managing = append(c.managing, c.start(n, "agent", "agent.yaml"))
	}
	c.relocate(0, "cluster.yaml")
	c.managing = append(c.managing, c.start(0, "serve", "cluster.yaml"))
	c.login = kv.Credentials{User: "@ns_server", Password: strings.TrimSpace(string(c.read(0, "password")))}
	c.trust = &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}
	require.True(b, c.trust.RootCAs.AppendCertsFromPEM(c.read(0, "ca.pem")))
	c.fill()
	return c
}

func (c *timedCluster) folder(node int) string { return filepath.Join(c.dir, fmt.Sprint("n", node)) }

func (c *timedCluster) read(node int, name string) []byte {
	text, err := os.ReadFile(filepath.Join(c.folder(node), name))
	require.NoError(c.b, err)
	return text
}

// relocate moves a configuration to the node's loopback address and folder. It leaves n3 out of the
// cluster.
func (c *timedCluster) relocate(node int, name string) {
	host := fmt.Sprint("127.0.0.", node+1)
	text := strings.NewReplacer(
		"0.0.0.0", host, "vbuckets: 1024", "vbuckets: "+timedVBuckets, "\ndaemon:\n", "\ndaemon:\n  local: "+host+":11209\n",
		"/var/lib/", c.folder(node)+"/", "/run/", c.folder(node)+"/",
	).Replace(string(c.read(node, name)))
	text = regexp.MustCompile(`(?m)^  - \{name: "n3".*\n`).ReplaceAllString(text, "")
	text = regexp.MustCompile(`\b\d{4,5}\b`).ReplaceAllStringFunc(text, func(n string) string { return cmp.Or(c.ports[n], n) })
	require.NoError(c.b, os.WriteFile(filepath.Join(c.folder(node), name), []byte(text), 0o600))
	for _, dir := range []string{"shearpin", "shearpin-agent"} {
		require.NoError(c.b, os.MkdirAll(filepath.Join(c.folder(node), dir), 0o700))
	}
}

// shearpin returns a command that may use all processors, unlike those of the tests.
func shearpin(dir string, args ...string) *exec.Cmd {
	cmd := exec.Command("shearpin", args...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), processors+"=")
	return cmd
}

func (c *timedCluster) start(node int, part, config string) *os.Process {
	cmd := shearpin(c.folder(node), part, "--config", config)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	require.NoError(c.b, cmd.Start())
	return cmd.Process
}

func (c *timedCluster) stop() {
	for _, p := range slices.Concat(c.managing, c.engines) {
		require.NoError(c.b, p.Kill())
		_, err := p.Wait()
		require.NoError(c.b, err)
	}
	c.managing, c.engines = nil, nil
	require.NoError(c.b, os.RemoveAll(c.dir))
}

// fill adds the buckets, collections and documents. The seed decides the names and the values.
func (c *timedCluster) fill() {
	do := func(format string, args ...any) { c.perform(strings.Fields(fmt.Sprintf(format, args...))) }
	do("shearpin wait --healthy")
	for i := 1; i < c.scale; i++ {
		do("shearpin buckets create b%d --vbuckets %s --replicas 2 --quota 100MiB", i, timedVBuckets)
	}
	do("shearpin wait --healthy")
	random := seeds.Rand()
	for i := range usualCollections * c.scale {
		do("shearpin collections create b0 _default.c%d-%x", i, random.Uint32())
	}
	documents := kvclient.New(kvclient.Options{
		Bucket: "b0", Seeds: []string{"127.0.0.1:" + c.ports["11207"]}, Credentials: c.login, TLS: c.trust, Timeout: time.Minute,
	})
	defer documents.Close()
	var writers errgroup.Group
	writers.SetLimit(256)
	for i := range usualDocuments * c.scale {
		key, value := fmt.Sprintf("%x:%d", random.Uint32(), i), randomDocument(random)
		writers.Go(func() error {
			_, err := documents.Set(c.b.Context(), key, kv.Item{Value: value})
			return err
		})
	}
	require.NoError(c.b, writers.Wait())
	do("shearpin wait --settled")
}

// randomDocument returns a JSON object of about 1 KB on average.
func randomDocument(random *rand.Rand) []byte {
	text := []byte(`{"type":"order"`)
	for field := range random.IntN(60) {
		text = fmt.Appendf(text, `,"field%d":"%x-%d"`, field, random.Uint64(), random.IntN(1000))
	}
	return append(text, '}')
}

// variable returns the value of a word like $HOSTS in testdata/costs.txt.
func (c *timedCluster) variable(name string) (value string) {
	switch name {
	case "HOSTS":
		for n := range usualHosts * c.scale {
			value += fmt.Sprintf(" --host=h%d=192.0.2.%d", n, n+1)
		}
	case "AGENTS":
		for n := range usualHosts * c.scale {
			value += fmt.Sprint(" --agent=h", n)
		}
	case "NODES":
		var names []string
		for n := range *timedNodes {
			names = append(names, fmt.Sprint("n", n))
		}
		return strings.Join(names, ",")
	case "SPARE":
		return fmt.Sprintf("n3=127.0.0.4:%s --agent=127.0.0.4:%s --system-port=%s", c.ports["11207"], c.ports["11220"], c.ports["11206"])
	case "ACCOUNTS":
		one, err := users.List(nil).Add(cluster.NewUser{Name: "one", Password: "a password", Roles: []cluster.Role{"data_reader:b0"}})
		require.NoError(c.b, err)
		all := users.List{}
		for i := range usualUsers * c.scale {
			all[fmt.Sprint("user", i)] = one["one"]
		}
		text, err := json.Marshal(map[string]any{"accounts": all})
		require.NoError(c.b, err)
		return string(text)
	case "REPORT":
		id := regexp.MustCompile(`"id": ?"(.*?)"`).FindSubmatch(c.request("control", http.MethodGet, "/api/v1/reports", ""))
		require.NotNil(c.b, id)
		return string(id[1])
	default:
		require.Fail(c.b, "unknown variable", name)
	}
	return value
}

// perform carries out a step, and returns what its command has used, if it has one.
func (c *timedCluster) perform(words []string) cost {
	if words[0] == "shearpin" {
		return c.command(c.folder(0), words[1:]...)
	}
	c.request(words[0], words[1], words[2], strings.Join(words[3:], " "))
	return cost{}
}

func (c *timedCluster) command(dir string, args ...string) (used cost) {
	cmd, said := shearpin(dir, args...), new(bytes.Buffer)
	cmd.Stdout, cmd.Stderr = said, said
	require.NoError(c.b, cmd.Start())
	ended := make(chan error)
	go func() { ended <- cmd.Wait() }()
	// The peak that the kernel reports at a child's end includes the memory of its parent.
	sampling := time.NewTicker(2 * time.Millisecond)
	defer sampling.Stop()
	for {
		select {
		case <-sampling.C:
			used.peak = max(used.peak, peakRSS(cmd.Process))
		case err := <-ended:
			require.NoError(c.b, err, "%q: %s", args, said)
			used.ours = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
			return used
		}
	}
}

// request asks the control API or the management port. Of a stream of maps, it reads the first.
func (c *timedCluster) request(port, method, path, body string) []byte {
	transport := &http.Transport{TLSClientConfig: c.trust, DisableKeepAlives: true}
	url, content := "https://127.0.0.1:"+c.ports["18091"], "application/x-www-form-urlencoded"
	if port == "control" {
		url, content = "http://localhost", "application/json"
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(c.folder(0), "shearpin", "shearpin.sock"))
		}
	}
	request, err := http.NewRequestWithContext(c.b.Context(), method, url+path, strings.NewReader(body))
	require.NoError(c.b, err)
	request.Header.Set("Content-Type", content)
	if port != "control" {
		request.SetBasicAuth(c.login.User, c.login.Password)
	}
	response, err := transport.RoundTrip(request)
	require.NoError(c.b, err)
	defer response.Body.Close()
	var answer json.RawMessage
	if strings.Contains(path, "/bs/") || strings.Contains(path, "/bucketsStreaming/") {
		err = json.NewDecoder(response.Body).Decode(&answer)
	} else {
		answer, err = io.ReadAll(response.Body)
	}
	require.NoError(c.b, err)
	require.Less(c.b, response.StatusCode, 300, "%s %s: %s", method, path, answer)
	return answer
}
