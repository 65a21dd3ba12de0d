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

	"github.com/shearpin/shearpin/test/support/realtime"
)

// timeout bounds every command and every wait. It is longer than the timeout of `shearpin wait`.
const timeout = 6 * time.Minute

// deployment is the operator's folder and the hosts. All clusters use the same addresses, so tests
// don't run in parallel.
type deployment struct {
	t     *testing.T
	dir   string
	hosts []*host
	// cloud means that the hosts are as in [asInClouds].
	cloud bool
}

// host is a machine. Its disk is an overlay on the base system.
type host struct {
	deployment *deployment
	number     int
	dir        string
	// running is the script that boots it, nil if it is off.
	running *exec.Cmd
}

// newDeployment boots hosts that have the engine. The packages are in /root, but not installed.
func newDeployment(t *testing.T, hosts int) *deployment {
	return (&deployment{t: t, dir: t.TempDir()}).boot(hosts)
}

// newCloud is newDeployment with hosts that don't let root log in, and have a noisy shell.
func newCloud(t *testing.T, hosts int) *deployment {
	return (&deployment{t: t, dir: t.TempDir(), cloud: true}).boot(hosts)
}

func (d *deployment) boot(hosts int) *deployment {
	for range hosts {
		d.addHost(d.t)
	}
	for _, h := range d.hosts {
		h.awaitLogin()
	}
	return d
}

// addHost boots the next host, which lasts as long as a test.
func (d *deployment) addHost(t *testing.T) *host {
	h := &host{deployment: d, number: len(d.hosts) + 1, dir: t.TempDir()}
	d.hosts = append(d.hosts, h)
	h.setUp(d.makeDisk())
	t.Cleanup(func() {
		h.cut()
		if t.Failed() {
			output, err := exec.CommandContext(context.Background(),
				"journalctl", "--root", h.dir+"/root", "-n", "60", "-u", "shearpin*").CombinedOutput()
			t.Logf("the journal of %s (%v):\n%s", h.address(), err, output)
		}
		h.setUp(`umount "$DIR/root"`)
	})
	h.boot()
	return h
}

// reinstall gives the host an empty disk, and installs the packages.
func (h *host) reinstall() {
	h.cut()
	h.setUp(`cd "$DIR"; umount root; rm -r root upper work` + h.deployment.makeDisk())
	h.boot()
	h.awaitLogin()
	h.install()
}

// step runs a subtest on the cluster, and ends the test if it fails.
func (d *deployment) step(name string, run func(*deployment)) {
	outer := d.t
	defer func() { d.t = outer }()
	if !outer.Run(name, func(t *testing.T) { d.t = t; run(d) }) {
		outer.FailNow()
	}
}

// try types commands on the operator's machine, and returns all that they print.
func (d *deployment) try(commands string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(d.t.Context(), timeout)
	defer cancel()
	shell := exec.CommandContext(ctx, "sh", append([]string{"-ec", commands, "sh"}, args...)...)
	shell.Dir, shell.WaitDelay = d.dir, time.Second
	output, err := shell.CombinedOutput()
	return string(output), err
}

// run is try for commands that must succeed.
func (d *deployment) run(commands string, args ...string) string {
	d.t.Helper()
	output, err := d.try(commands, args...)
	require.NoError(d.t, err, "%s %q\n%s", commands, args, output)
	return output
}

func (d *deployment) eventually(condition func(*assert.CollectT)) {
	d.t.Helper()
	require.EventuallyWithT(d.t, condition, timeout, 500*time.Millisecond)
}

func (h *host) address() string { return fmt.Sprint("10.0.0.", h.number) }

// try types commands on the host, as root.
func (h *host) try(commands string) (string, error) {
	login := "root@"
	if h.deployment.cloud {
		login = "tester@"
	}
	return h.deployment.try(`ssh "$1" "set -e; $2"`, login+h.address(), commands)
}

func (h *host) run(commands string) string {
	h.deployment.t.Helper()
	output, err := h.try(commands)
	require.NoError(h.deployment.t, err, "%s: %s\n%s", h.address(), commands, output)
	return output
}

// shearpin runs a command where it finds the manager.
func (h *host) shearpin(args string) string {
	h.deployment.t.Helper()
	return h.run("cd /etc/shearpin; shearpin " + args)
}

func (h *host) install() { h.run(block(h.deployment.t, "install.md", "dpkg -i")) }

func (h *host) awaitLogin() {
	h.deployment.eventually(func(c *assert.CollectT) {
		output, err := h.try("test ! -e /run/rebooting")
		assert.NoError(c, err, output)
	})
}

func (h *host) environment() []string {
	installation := ""
	if *engine != "" {
		installation = filepath.Dir(filepath.Dir(*engine))
	}
	return []string{"LAB=" + lab, "DIR=" + h.dir, fmt.Sprint("N=", h.number), "ENGINE=" +
		installation, fmt.Sprintf("GROUP=/sys/fs/cgroup/%s/h%d", filepath.Base(lab), h.number)}
}

func (h *host) setUp(text string) {
	h.deployment.t.Helper()
	require.NoError(h.deployment.t, script(text, h.environment()...))
}

func (h *host) boot() {
	h.setUp(plugIn)
	h.running = exec.CommandContext(context.Background(), "sh", "-euc", powerOn)
	h.running.Env = append(os.Environ(), h.environment()...)
	require.NoError(h.deployment.t, h.running.Start())
}

// cut disconnects the network and then powers the machine off, so that peers get no notice. Unlike
// in a real power cut, the page cache survives.
func (h *host) cut() {
	if h.running == nil {
		return
	}
	h.unplug()
	require.Error(h.deployment.t, h.running.Wait(), "the host was not running")
	h.running = nil
}

// shutDown stops the host's services in order, and turns it off.
func (h *host) shutDown() {
	h.runSoon("poweroff")
	h.awaitOff()
}

// reboot keeps the host off the network for a while between its shutdown and its start.
func (h *host) reboot(off time.Duration) {
	h.setUp(`touch "$DIR/stay-off"`)
	h.runSoon("reboot")
	h.awaitOff()
	realtime.Hold(off)
	h.boot()
	h.awaitLogin()
}

// runSoon runs a command after ssh has returned.
func (h *host) runSoon(command string) {
	h.run("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms " + command)
}

func (h *host) awaitOff() {
	h.setUp(awaitOff)
	require.NoError(h.deployment.t, h.running.Wait())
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
	h.setUp(
		`for path in "$LAB"/ssh-*@10.0.0.$N "$LAB"/ssh-*@h$N.test; do ! ssh -S "$path" -O check any || ssh -S "$path" -O exit any; done`)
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

// asInClouds leaves the operator only the user admin, whose shell prints text. The tests look at a
// host as tester, which is another name for root.
const asInClouds = `
chroot root /usr/sbin/useradd --non-unique --uid 0 --gid 0 --home-dir /root --shell /bin/bash --password '*' tester
chroot root /usr/sbin/useradd --create-home --shell /bin/bash --password '*' admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' > root/etc/sudoers.d/admin
echo "127.0.1.1 h$N" >> root/etc/hosts
install -D -m 644 "$LAB/key.pub" root/home/admin/.ssh/authorized_keys
echo 'echo Welcome; echo yes; printf "3 updates are available"' > root/home/admin/.bashrc
echo 'DenyUsers root' > root/etc/ssh/sshd_config.d/cloud.conf
`

func (d *deployment) makeDisk() string {
	if d.cloud {
		return makeDisk + asInClouds
	}
	return makeDisk
}

// adapt changes the manual's commands as the tutorial describes for users who can't log in as root.
func (d *deployment) adapt(commands string) string {
	if !d.cloud {
		return commands
	}
	page, err := os.ReadFile("../../docs/tutorial.md")
	require.NoError(d.t, err)
	rule := regexp.MustCompile("`([^`]*ssh USER@HOST[^`]*)`").FindSubmatch(page)
	require.NotNil(d.t, rule, "the tutorial has no rule for sudo")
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

// powerOn runs until the host is off. nspawn exits with 133 if the host reboots. It has to read the
// console, or the progress messages of a long shutdown fill it up, and block systemd.
const powerOn = `
status=133
while [ $status = 133 ]; do
  find "$GROUP" -mindepth 1 -depth -type d -exec rmdir {} +
  status=0
  SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 unshare --mount sh -ec '
    mkdir -p /run/systemd/nspawn
    mount -t tmpfs none /run/systemd/nspawn
    echo $$ > "$GROUP/cgroup.procs"
    exec systemd-nspawn --boot -D "$DIR/root" -M "h$N" --register=no --keep-unit --console=read-only --resolv-conf=off --link-journal=no \
      --network-namespace-path="/run/netns/h$N" ${ENGINE:+"--bind-ro=$ENGINE:/opt/couchbase"}' >> "$DIR/console.log" 2>&1 || status=$?
  [ ! -e "$DIR/stay-off" ] || exec rm "$DIR/stay-off"
done
exit $status
`
