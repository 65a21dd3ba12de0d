package hosts

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// timeout bounds every command and every wait. It is longer than the timeout of `shearpin wait`.
const timeout = 6 * time.Minute

// site is the operator's folder and the hosts. All sites use the same addresses, so tests don't run in parallel.
type site struct {
	t     *testing.T
	dir   string
	hosts []*host
	// cloud means that the hosts are as in [asInClouds].
	cloud bool
}

// host is a machine. Its disk is an overlay on the base system.
type host struct {
	site   *site
	number int
	dir    string
	// running is the script that boots it, nil if it is off.
	running *exec.Cmd
}

// newSite boots hosts that have the engine. The packages are in /root, but not installed.
func newSite(t *testing.T, hosts int) *site { return (&site{t: t, dir: t.TempDir()}).boot(hosts) }

// newCloud is newSite with hosts that don't let root log in, and have a noisy shell.
func newCloud(t *testing.T, hosts int) *site {
	return (&site{t: t, dir: t.TempDir(), cloud: true}).boot(hosts)
}

func (s *site) boot(hosts int) *site {
	for range hosts {
		s.addHost(s.t)
	}
	for _, h := range s.hosts {
		h.awaitLogin()
	}
	return s
}

// addHost boots the next host, which lasts as long as a test.
func (s *site) addHost(t *testing.T) *host {
	h := &host{site: s, number: len(s.hosts) + 1, dir: t.TempDir()}
	s.hosts = append(s.hosts, h)
	h.setUp(s.makeDisk())
	t.Cleanup(func() {
		h.cut()
		if t.Failed() {
			said, err := exec.CommandContext(context.Background(), "journalctl", "--root", h.dir+"/root", "-n", "60", "-u", "shearpin*").CombinedOutput()
			t.Logf("the journal of %s (%v):\n%s", h.address(), err, said)
		}
		h.setUp(`umount "$DIR/root"`)
	})
	h.boot()
	return h
}

// reinstall gives the host an empty disk, and installs the packages.
func (h *host) reinstall() {
	h.cut()
	h.setUp(`cd "$DIR"; umount root; rm -r root upper work` + h.site.makeDisk())
	h.boot()
	h.awaitLogin()
	h.install()
}

// step runs a subtest on the site, and ends the test if it fails.
func (s *site) step(name string, run func(*site)) {
	outer := s.t
	defer func() { s.t = outer }()
	if !outer.Run(name, func(t *testing.T) { s.t = t; run(s) }) {
		outer.FailNow()
	}
}

// try types commands on the operator's machine, and returns all that they print.
func (s *site) try(commands string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), timeout)
	defer cancel()
	shell := exec.CommandContext(ctx, "sh", append([]string{"-ec", commands, "sh"}, args...)...)
	shell.Dir, shell.WaitDelay = s.dir, time.Second
	said, err := shell.CombinedOutput()
	return string(said), err
}

// run is try for commands that must succeed.
func (s *site) run(commands string, args ...string) string {
	s.t.Helper()
	said, err := s.try(commands, args...)
	require.NoError(s.t, err, "%s %q\n%s", commands, args, said)
	return said
}

func (s *site) eventually(condition func(*assert.CollectT)) {
	s.t.Helper()
	require.EventuallyWithT(s.t, condition, timeout, 500*time.Millisecond)
}

func (h *host) address() string { return fmt.Sprint("10.0.0.", h.number) }

// try types commands on the host, as root.
func (h *host) try(commands string) (string, error) {
	login := "root@"
	if h.site.cloud {
		login = "tester@"
	}
	return h.site.try(`ssh "$1" "set -e; $2"`, login+h.address(), commands)
}

func (h *host) run(commands string) string {
	h.site.t.Helper()
	said, err := h.try(commands)
	require.NoError(h.site.t, err, "%s: %s\n%s", h.address(), commands, said)
	return said
}

// shearpin runs a command where it finds the manager.
func (h *host) shearpin(args string) string {
	h.site.t.Helper()
	return h.run("cd /etc/shearpin; shearpin " + args)
}

func (h *host) install() { h.run(block(h.site.t, "install.md", "dpkg -i")) }

func (h *host) awaitLogin() {
	h.site.eventually(func(c *assert.CollectT) {
		said, err := h.try("test ! -e /run/rebooting")
		assert.NoError(c, err, said)
	})
}

func (h *host) environment() []string {
	installation := ""
	if *engine != "" {
		installation = filepath.Dir(filepath.Dir(*engine))
	}
	return []string{"LAB=" + lab, "DIR=" + h.dir, fmt.Sprint("N=", h.number), "ENGINE=" + installation, fmt.Sprintf("GROUP=/sys/fs/cgroup/%s/h%d", filepath.Base(lab), h.number)}
}

func (h *host) setUp(text string) {
	h.site.t.Helper()
	require.NoError(h.site.t, script(text, h.environment()...))
}

func (h *host) boot() {
	h.setUp(plugIn)
	h.running = exec.CommandContext(context.Background(), "sh", "-euc", powerOn)
	h.running.Env = append(os.Environ(), h.environment()...)
	require.NoError(h.site.t, h.running.Start())
}

// cut disconnects the network and then powers the machine off, so that peers get no notice. Unlike in a real power cut, the page cache survives.
func (h *host) cut() {
	if h.running == nil {
		return
	}
	h.unplug()
	require.Error(h.site.t, h.running.Wait(), "the host was not running")
	h.running = nil
}

// shutDown stops the host's services in order, and turns it off.
func (h *host) shutDown() {
	h.run("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms systemctl poweroff") // after ssh has returned
	h.setUp(awaitOff)
	require.NoError(h.site.t, h.running.Wait())
	h.running = nil
	h.unplug()
}

func (h *host) unplug() {
	h.hangUp() // or the next login would hang
	h.setUp(`ip link del "h$N"; echo 1 > "$GROUP/cgroup.kill"; ip netns del "h$N"`)
	h.setUp(awaitOff)
}

// hangUp ends all connections of ssh to the host.
func (h *host) hangUp() {
	h.setUp(`for path in "$LAB"/ssh-*@10.0.0.$N "$LAB"/ssh-*@h$N.test; do ! ssh -S "$path" -O check any || ssh -S "$path" -O exit any; done`)
}

const awaitOff = `timeout 300 sh -c 'while grep -q "populated 1" "$GROUP/cgroup.events"; do sleep 0.1; done'`

// block returns the block of commands in a page of the manual that contains a text.
func block(t *testing.T, page, containing string) string {
	text, err := os.ReadFile("../../docs/" + page)
	require.NoError(t, err)
	for i, part := range strings.Split(string(text), "```") {
		if _, commands, _ := strings.Cut(part, "\n"); i%2 == 1 && strings.Contains(commands, containing) {
			return commands
		}
	}
	require.FailNow(t, "the manual has changed", "%s has no commands with %q", page, containing)
	return ""
}

const makeDisk = `
cd "$DIR"
mkdir upper work root
mount -t overlay none -o "lowerdir=$LAB/base,upperdir=$DIR/upper,workdir=$DIR/work" root
chmod 755 root
echo "h$N" > root/etc/hostname
cp "$LAB/hosts" root/etc/hosts
cp "$LAB/shearpin.deb" root/root/shearpin_new.deb
cp "$LAB/shearpin-etcd.deb" root/root/shearpin-etcd_new.deb
install -D -m 600 "$LAB/key.pub" root/root/.ssh/authorized_keys
`

// asInClouds leaves the operator only the user admin, whose shell prints text. The tests look at a host as tester, which is another name for root.
const asInClouds = `
chroot root /usr/sbin/useradd --non-unique --uid 0 --gid 0 --home-dir /root --shell /bin/bash --password '*' tester
chroot root /usr/sbin/useradd --create-home --shell /bin/bash --password '*' admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' > root/etc/sudoers.d/admin
echo "127.0.1.1 h$N" >> root/etc/hosts
install -D -m 644 "$LAB/key.pub" root/home/admin/.ssh/authorized_keys
echo 'echo Welcome; echo yes; printf "3 updates are available"' > root/home/admin/.bashrc
echo 'DenyUsers root' > root/etc/ssh/sshd_config.d/cloud.conf
`

func (s *site) makeDisk() string {
	if s.cloud {
		return makeDisk + asInClouds
	}
	return makeDisk
}

// adapt changes the manual's commands as the tutorial describes for users who can't log in as root.
func (s *site) adapt(commands string) string {
	if !s.cloud {
		return commands
	}
	page, err := os.ReadFile("../../docs/tutorial.md")
	require.NoError(s.t, err)
	rule := regexp.MustCompile("`([^`]*ssh USER@HOST[^`]*)`").FindSubmatch(page)
	require.NotNil(s.t, rule, "the tutorial has no rule for sudo")
	withSudo := strings.NewReplacer("USER", "admin", "HOST", "${1}", "COMMAND", "${2}").Replace(string(rule[1]))
	commands = regexp.MustCompile(`ssh root@(\S+) ('[^']*'|"[^"]*"|[^;|#\n]*)`).ReplaceAllString(commands, withSudo+" ")
	commands = regexp.MustCompile(`(scp .*)root@`).ReplaceAllString(commands, `${1}admin@`)
	return strings.Replace(commands, "shearpin init", "shearpin init --ssh-user admin", 1)
}

const plugIn = `
ip netns add "h$N"
ip link add "h$N" type veth peer name eth0 netns "h$N"
ip link set "h$N" master br0 up
ip -n "h$N" link set eth0 address "02:00:00:00:00:0$N" up
ip -n "h$N" addr add "10.0.0.$N/24" dev eth0
ip -n "h$N" addr add "fd00::$N/64" dev eth0 nodad
ip -n "h$N" link set lo up
mkdir -p "$GROUP"
`

// powerOn runs until the host is off. nspawn exits with 133 if the host reboots.
const powerOn = `
status=133
while [ $status = 133 ]; do
  find "$GROUP" -mindepth 1 -depth -type d -exec rmdir {} +
  status=0
  SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 unshare --mount sh -ec '
    mkdir -p /run/systemd/nspawn
    mount -t tmpfs none /run/systemd/nspawn
    echo $$ > "$GROUP/cgroup.procs"
    exec systemd-nspawn --boot -D "$DIR/root" -M "h$N" --register=no --keep-unit --console=passive --resolv-conf=off --link-journal=no \
      --network-namespace-path="/run/netns/h$N" ${ENGINE:+"--bind-ro=$ENGINE:/opt/couchbase"}' >> "$DIR/console.log" 2>&1 || status=$?
done
exit $status
`
