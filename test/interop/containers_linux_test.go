package interop

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/needs"
)

// containerUser is the user of the image.
const containerUser = 65532

// containerRuntime runs the command as process 1, as an unprivileged user with 1,024 open files, on
// a read-only root that only has the paths in SEES and WRITES. The cgroup's files are a mock.
const containerRuntime = `set -e
mount --make-rprivate /
mount -t tmpfs -o mode=755 none "$ROOT"
for path in $SEES $WRITES; do mkdir -p "$ROOT$path"; mount --bind "$path" "$ROOT$path"; done
for path in $SEES; do mount -o remount,bind,ro "$ROOT$path"; done
cd "$ROOT"
mkdir -p proc dev sys/fs/cgroup
mount -t proc none proc
mount --rbind /dev dev
echo "$MEMORY" > sys/fs/cgroup/memory.max
touch shearpin
mount --bind "$COMMAND" shearpin
mount -o remount,ro "$ROOT"
ulimit -n 1024
exec chroot . setpriv --reuid "$AS" --regid "$AS" --clear-groups --pdeathsig KILL /shearpin "$@"`

// container is an engine or an agent in process and mount namespaces of its own.
type container struct {
	h            *hosts
	name         string
	args         []string
	sees, writes []string
	memory       uint64
	cmd          *exec.Cmd
}

func (c *container) start() {
	t := c.h.t
	log, err := os.OpenFile(c.h.path(c.name+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	require.NoError(t, err)
	defer log.Close()
	system, _ := filepath.Glob("/lib*")
	cmd := exec.Command("sh", append([]string{"-c", containerRuntime, "sh"}, c.args...)...)
	cmd.Env = append(os.Environ(), "ROOT="+t.TempDir(), "COMMAND="+c.h.path("shearpin"), "AS="+strconv.Itoa(containerUser),
		"SEES="+strings.Join(slices.Concat([]string{"/usr", "/etc"}, system, c.sees), " "), "WRITES="+strings.Join(c.writes, " "),
		fmt.Sprint("MEMORY=", c.memory))
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS}
	require.NoError(t, cmd.Start())
	c.cmd = cmd
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() }) // it may have been stopped
}

// exec runs the command in the container, as a hook does.
func (c *container) exec(args ...string) {
	user := strconv.Itoa(containerUser)
	enter := []string{"--target", strconv.Itoa(c.cmd.Process.Pid), "--mount", "--pid", "--root", "--wd", "-S", user, "-G", user}
	output, err := exec.CommandContext(c.h.t.Context(), "nsenter", slices.Concat(enter, []string{"/shearpin"}, args)...).CombinedOutput()
	require.NoError(c.h.t, err, "%s", output)
}

// stop requires a clean exit within the grace period.
func (c *container) stop() {
	require.NoError(c.h.t, c.cmd.Process.Signal(syscall.SIGTERM))
	process := c.cmd.Process
	defer time.AfterFunc(killTimeout, func() { _ = process.Kill() }).Stop()
	require.NoError(c.h.t, c.cmd.Wait())
}

// installation returns the folders that the real engine needs, if there is one.
func installation(t *testing.T) (folders []string) {
	if *engine == "" {
		return nil
	}
	libraries, err := exec.CommandContext(t.Context(), "ldd", *engine).Output()
	require.NoError(t, err)
	for _, found := range regexp.MustCompile(`=> (/\S+)`).FindAllSubmatch(libraries, -1) {
		folders = append(folders, filepath.Dir(string(found[1])))
	}
	folders = append(folders, filepath.Dir(filepath.Dir(*engine)))
	slices.Sort(folders) // a folder that is mounted later would hide the mounts inside it
	return slices.Compact(folders)
}

// inContainers moves the engine and the agent of n2 into two containers. They share the network,
// the configuration and the engine's folder, and only the engine's has its program.
func (h *hosts) inContainers(t *testing.T) (daemon, agent *container) {
	dir, state := h.path("cluster/n2"), h.path("state")
	config, folder := dir+"/agent.yaml", dir+"/engine"
	h.edit(config, "state: ", "state: "+state+"/")
	require.NoError(t, errors.Join(os.MkdirAll(folder, 0o700), os.Mkdir(state, 0o700), os.Chown(state, containerUser, containerUser)))
	require.NoError(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		return cmp.Or(err, os.Chown(path, containerUser, containerUser))
	}))
	h.nodes = slices.DeleteFunc(h.nodes, func(p *process) bool { return p == h.engines[2] || p == h.agents[2] })
	daemon = &container{
		h: h, name: "n2", args: []string{"engine", "--config", config},
		sees: append(installation(t), dir), writes: []string{folder}, memory: 1 << 30,
	}
	agent = &container{
		h: h, name: "agent-n2", args: []string{"agent", "--config", config},
		sees: []string{dir}, writes: []string{folder, state}, memory: 64 << 20,
	}
	t.Cleanup(func() {
		for _, c := range []*container{daemon, agent} {
			if text, err := os.ReadFile(h.path(c.name + ".log")); err == nil && t.Failed() {
				t.Logf("%s:\n%s", c.name, text)
			}
		}
	})
	return daemon, agent
}

func (h *hosts) fullStatus() (status rebalance.Status) {
	require.NoError(h.t, json.Unmarshal([]byte(h.must("status", "--json")), &status))
	return status
}

func TestAnEngineAndItsAgentWorkInTwoContainers(t *testing.T) {
	needs.Program(t, "setpriv")
	needs.Program(t, "nsenter")
	needs.That(t, exec.CommandContext(t.Context(), "unshare", "--pid", "--fork", "--mount-proc", "true").Run() == nil,
		"the privilege to create namespaces")
	h := initHosts(newEmptyCluster(t), 3, 1, "vbuckets: 1024", "vbuckets: 16",
		"\nmanagement:\n", "\nmanagement:\n  external: db.test:18091\n")
	daemon, agent := h.inContainers(t)
	agent.start() // before the engine has ever run
	h.eventually("the agent runs", func() error { return h.logged(agent.name, `"addr"`) })
	daemon.start()
	h.start()
	assert.Equal(t, http.StatusOK, h.managementStatus("db.test:18091"))
	assert.Equal(t, http.StatusForbidden, h.managementStatus("other.test:18091"))

	h.eventually("the status has the engine's memory, not the agent's", func() error {
		if machine := h.fullStatus().Nodes[2].Machine; machine == nil || machine.MemoryBytes != daemon.memory {
			return fmt.Errorf("it has %+v", machine)
		}
		return nil
	})
	require.NoError(t, agent.cmd.Process.Signal(syscall.SIGHUP))
	h.eventually("the agent reloads without the engine's program", func() error { return h.logged(agent.name, "configuration_reloaded") })
	require.NoError(t, h.logged(agent.name, "few_open_files"))
	if *engine != "" {
		h.eventually("the status names the limit on open files", func() error {
			status := h.must("status")
			if !strings.Contains(status, "1024 open files") || h.fullStatus().Nodes[2].Connections.User.Limit != 256 {
				return errors.New(status)
			}
			return nil
		})
	}

	documents := h.sdk(h.user("add", "shop", "--role", "bucket_full_access[orders]")).DefaultCollection()
	writeAll := func(value int) {
		for _, key := range spreadKeys() {
			_, err := documents.Upsert(key, value, nil)
			require.NoError(t, err)
		}
	}
	writeAll(1)
	h.must("wait", "--settled")
	daemon.exec("engine", "--config", daemon.args[2], "--hand-over", "--certain", "--timeout", "90s")
	daemon.stop()
	agent.stop()
	assert.FileExists(t, h.path("cluster/n2/engine/stopped"))
	writeAll(2)

	if *engine != "" { // a stop that comes before the daemon has a handler for it
		daemon.start()
		require.Eventually(t, daemon.runsDaemon, killTimeout, time.Millisecond)
		daemon.stop()
	}

	daemon.start()
	agent.start()
	h.must("wait", "--settled", "--timeout", "2m")
	h.must("verify", "orders")
	for _, key := range spreadKeys() {
		var value int
		document, err := documents.Get(key, nil)
		require.NoError(t, err)
		require.NoError(t, document.Content(&value))
		assert.Equal(t, 2, value)
	}
}

// runsDaemon reports whether the container's first process is the daemon, or has started it.
func (c *container) runsDaemon() bool {
	processes, _ := filepath.Glob(fmt.Sprintf("/proc/%d/root/proc/[0-9]*/cmdline", c.cmd.Process.Pid))
	isOwnProc := len(processes) < 4 // until the runtime has changed the root, these are the machine's
	return isOwnProc && slices.ContainsFunc(processes, func(path string) bool {
		line, _ := os.ReadFile(path) // the process may have ended
		return strings.Contains(string(line), "memcached.json")
	})
}

// managementStatus returns how the management port answers a client that knows it as host.
func (h *hosts) managementStatus(host string) int {
	url := "https://" + hostAddress(0) + ":" + h.management + "/whoami"
	request, err := http.NewRequestWithContext(h.t.Context(), http.MethodGet, url, http.NoBody)
	require.NoError(h.t, err)
	login := h.clusterLogin()
	request.Host = host
	request.SetBasicAuth(login.User, login.Password)
	answer, err := (&http.Transport{TLSClientConfig: h.endpoint(0, login).TLS, DisableKeepAlives: true}).RoundTrip(request)
	require.NoError(h.t, err)
	require.NoError(h.t, answer.Body.Close())
	return answer.StatusCode
}

func (h *hosts) logged(name, text string) error {
	if log := h.read(name + ".log"); !strings.Contains(log, text) {
		return errors.New(log)
	}
	return nil
}
