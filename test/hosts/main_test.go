package hosts

import (
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/shearpin/shearpin/test/support/releases"
)

var (
	engine = flag.String("engine", "",
		"a real engine's memcached, whose installation becomes /opt/couchbase on the hosts; without, the embedded node")
	deb = flag.String("package", "", "the Debian package to test; without, it is built from this source")

	releaseDeb = flag.String("release-package", "",
		"the Debian package of the last release, to upgrade from; without, it is built from its commit")
	etcdDeb     = flag.String("etcd-package", "", "the package shearpin-etcd to test; without, it is built from this source")
	nodeModules = flag.String("node-modules", "", "a folder node_modules that has the Node SDK, the package couchbase")
)

// labVariable names the folder that prepare has filled. It is only set inside the namespaces.
const labVariable = "SHEARPIN_LAB"

var lab = os.Getenv(labVariable)

func TestMain(m *testing.M) {
	flag.Parse()
	var err error
	if lab == "" {
		err = runIsolated()
	} else if err = script(isolate, "LAB="+lab); err == nil {
		os.Exit(m.Run())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "test/hosts:", err)
		os.Exit(1)
	}
}

// runIsolated does the work that needs the network, and then runs this program again without one.
func runIsolated() (err error) {
	if os.Geteuid() != 0 {
		return errors.New("only root can boot the hosts")
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "shearpin-hosts-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, script(cleanUp, "LAB="+dir), os.RemoveAll(dir)) }()
	base := filepath.Join(cache, "shearpin", fmt.Sprintf("host-%.4x", sha256.Sum256([]byte(bootstrap))))
	if err := script(bootstrap+prepare, "LAB="+dir, "BASE="+base, "DEB="+*deb, "ETCD_DEB="+*etcdDeb); err != nil {
		return err
	}
	pattern, _, _ := strings.Cut(flag.Lookup("test.run").Value.String(), "/")
	versions := map[string]bool{}
	for test, version := range firstRelease {
		if selected, err := regexp.MatchString(pattern, test); selected || err != nil {
			versions[version] = true
		}
	}
	for version := range versions {
		commit, err := releases.Commit("../..", version)
		if err != nil {
			return err
		}
		given := map[string]string{releases.Last: *releaseDeb}[version]
		if err := script(prepareRelease, "LAB="+dir, "VERSION="+version, "COMMIT="+commit, "DEB="+given); err != nil {
			return err
		}
	}
	runtime.LockOSThread() // Pdeathsig follows the thread
	isolated := exec.CommandContext(context.Background(),
		"unshare", append([]string{"--net", "--mount", "--pid", "--mount-proc", "--kill-child"}, os.Args...)...)
	isolated.Env = append(os.Environ(), labVariable+"="+dir, "PATH="+dir+"/operator/usr/bin:"+os.Getenv("PATH"))
	isolated.Stdout, isolated.Stderr, isolated.SysProcAttr = os.Stdout, os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return isolated.Run()
}

// firstRelease has the earlier release that a test begins with. It takes long to build, so that is
// only done if -run selects the test.
var firstRelease = map[string]string{
	"TestTheLastReleaseIsRestartedAndUpgraded":             releases.Last,
	"TestTwoOperatorsReplaceAllMachinesAndKeepTheSettings": releases.Last,
	"TestADowngradeThatSkipsAReleaseIsRefused":             "0.4",
	"TestAClusterOfFormat1IsUpgradedAndReplaced":           "0.4",
}

// script runs a shell script. Its output is only kept if it fails.
func script(text string, env ...string) error {
	shell := exec.CommandContext(context.Background(), "sh", "-euc", text)
	shell.Env = append(os.Environ(), env...)
	if output, err := shell.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, output)
	}
	return nil
}

// bootstrap makes the base system, which is cached under a hash of this text.
const bootstrap = `
if [ ! -d "$BASE" ]; then
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Codename: bookworm' | head -n 1)
  rm -rf "$BASE.new"
  mkdir -p "$BASE.new"
  debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,openssh-server,sudo,procps,iproute2 bookworm "$BASE.new" $mirror
  : > "$BASE.new/etc/machine-id"
  : > "$BASE.new/etc/resolv.conf"
  rm -f "$BASE.new"/etc/systemd/system/timers.target.wants/*
  mv "$BASE.new" "$BASE"
fi
`

const prepare = `
ln -s "$BASE" "$LAB/base"
cp "${DEB:-$(bash ../../rebalance/cmd/shearpin/packaging/debian/build "$LAB")}" "$LAB/shearpin.deb"
dpkg-deb --extract "$LAB/shearpin.deb" "$LAB/operator"
cp "${ETCD_DEB:-$(bash ../../rebalance/cmd/shearpin/packaging/debian/build-etcd "$LAB")}" "$LAB/shearpin-etcd.deb"
dpkg-deb --fsys-tarfile "$LAB/shearpin-etcd.deb" | tar -x -C "$LAB" --strip-components=4 ./usr/lib/shearpin/etcd
ssh-keygen -q -t ed25519 -N '' -f "$LAB/key"
`

const prepareRelease = `
if [ -z "$DEB" ]; then
  mkdir "$LAB/$COMMIT"
  git -C ../.. archive "$COMMIT" | tar -x -C "$LAB/$COMMIT"
  DEB=$(DEB_VERSION=0~0 bash "$LAB/$COMMIT/rebalance/cmd/shearpin/packaging/debian/build" "$LAB/$COMMIT")
fi
cp "$DEB" "$LAB/$VERSION.deb"
`

// isolate sets up the operator's machine. Host N is 10.0.0.N, and also fd00::N under the name
// hN.test. nspawn needs the unified control groups. ssh keeps one connection to each host, because
// logging in would take most of the tests' time.
const isolate = `
mount -t tmpfs none /run
mount -t cgroup2 none /sys/fs/cgroup
ip link set lo up
ip link add br0 address 02:00:00:00:01:00 type bridge
ip addr add 10.0.0.100/24 dev br0
ip addr add fd00::100/64 dev br0 nodad
ip link set br0 up
{ echo 127.0.0.1 localhost; for n in 1 2 3 4 5 6; do echo "fd00::$n h$n.test"; done; } > "$LAB/hosts"
mount --bind "$LAB/hosts" /etc/hosts
printf '%s\n' "IdentityFile $LAB/key" 'BatchMode yes' 'StrictHostKeyChecking no' 'UserKnownHostsFile /dev/null' 'LogLevel ERROR' 'ConnectTimeout 30' \
  'KexAlgorithms curve25519-sha256' "ControlPath $LAB/ssh-%r@%h" 'ControlMaster auto' 'ControlPersist yes' > "$LAB/ssh_config"
mount --bind "$LAB/ssh_config" /etc/ssh/ssh_config
`

// cleanUp removes the hosts' control groups, which are all that outlives the namespaces.
const cleanUp = `unshare --mount sh -ec '
mount -t cgroup2 none /sys/fs/cgroup
[ ! -d "/sys/fs/cgroup/${LAB##*/}" ] || find "/sys/fs/cgroup/${LAB##*/}" -depth -type d -exec rmdir {} +'
`
