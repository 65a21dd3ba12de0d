package packaging

import (
	"debug/buildinfo"
	"flag"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// top is the root of the repository.
const top = "../../../../"

var (
	given     = flag.String("package", "", "the Debian package to test; without, it is built from this source")
	givenEtcd = flag.String("etcd-package", "", "the package shearpin-etcd to test; without, it is built from this source")
)

// scratch holds files that several tests share.
var scratch string

func TestMain(m *testing.M) {
	var err error
	if scratch, err = os.MkdirTemp("", "shearpin-packaging-"); err != nil {
		panic(err)
	}
	status := m.Run()
	_ = os.RemoveAll(scratch)
	os.Exit(status)
}

// needs skips the test if a program isn't installed. This module doesn't depend on Shearpin's, so
// it can't use test/needs.
func needs(t *testing.T, program string) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		t.Skip("needs the program " + program) //nolint:forbidigo // as in test/needs
	}
}

// run returns what a program prints. It must succeed.
func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	needs(t, program)
	out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
	t.Logf("$ %s %s\n%.2000s", program, strings.Join(args, " "), out)
	require.NoError(t, err)
	return string(out)
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	return string(text)
}

// build makes the package once, and unpacks it into scratch.
var build = sync.OnceValues(func() (string, error) { return buildWith("debian/build", *given) })

// buildWith only runs the script if deb is empty.
func buildWith(script, deb string) (string, error) {
	if deb == "" {
		command := exec.Command("bash", script, scratch)
		command.Stderr = os.Stderr
		out, err := command.Output()
		if err != nil {
			return "", err
		}
		deb = strings.TrimSpace(string(out))
	}
	return deb, exec.Command("dpkg-deb", "--extract", deb, scratch).Run()
}

// packaged returns the path of a file of the package.
func packaged(t *testing.T, file string) string {
	t.Helper()
	needs(t, "dpkg-deb")
	_, err := build()
	require.NoError(t, err)
	return filepath.Join(scratch, file)
}

func TestThePackageLeavesNothingBehind(t *testing.T) {
	needs(t, "dpkg-deb")
	deb, err := build()
	require.NoError(t, err)
	root, database := t.TempDir(), t.TempDir()
	t.Setenv("PATH", os.Getenv("PATH")+":/usr/sbin:/sbin") // dpkg insists on programs that only root has in its own
	dpkg := func(args ...string) string {
		// An empty root has no shell for the scripts.
		return run(t, "dpkg", append([]string{
			"--root=" + root, "--admindir=" + database, "--log=/dev/null", "--force-script-chrootless", "--force-not-root",
		}, args...)...)
	}
	files := func() (all []string) {
		require.NoError(t, fs.WalkDir(os.DirFS(root), ".", func(path string, _ fs.DirEntry, err error) error {
			all = append(all, path)
			return err
		}))
		return all[1:]
	}
	// every Debian system has it, for the state of its helpers
	require.NoError(t, os.MkdirAll(filepath.Join(root, "var/lib/systemd"), 0o755))
	before := files()
	dpkg("--install", deb)
	assert.Subset(t, files(), []string{
		"lib/systemd/system/shearpin-agent.service", "lib/systemd/system/shearpin-backup@.timer",
		"usr/share/doc/shearpin/runbooks.md", "usr/share/shearpin/alerts.yaml",
	})
	version := strings.TrimSpace(run(t, "dpkg-deb", "--field", deb, "Version"))
	release, _, _ := strings.Cut(version, "+")
	assert.Contains(t, run(t, filepath.Join(root, "usr/bin/shearpin"), "--version"), "shearpin "+release)
	run(t, "dpkg", "--compare-versions", version, "gt", "0~git99991231235959.unknown") // any package before 0.8
	dpkg("--install", deb)                                                             // as an upgrade
	dpkg("--purge", "shearpin")
	assert.Equal(t, before, files())

	dpkg("--install", deb)
	for _, file := range []string{"etc/shearpin/cluster.yaml", "var/lib/shearpin/shearpin.db"} {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(root, file)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(root, file), nil, 0o600))
	}
	dpkg("--purge", "shearpin")
	assert.Subset(t, files(), []string{"etc/shearpin/cluster.yaml", "var/lib/shearpin/shearpin.db"}, "what is not the package's stays")
}

// needrestart evaluates the file, and skips the services that match a pattern whose value is false.
func TestNeedrestartLeavesEnginesAndEtcdAlone(t *testing.T) {
	const skipped = `defined do shift or die; $rules = $nrconf{override_rc};
		for $unit (@ARGV) { print "$unit " if grep { $unit =~ /$_/ && !$rules->{$_} } keys %$rules }`
	assert.Equal(t, "shearpin-engine.service shearpin-etcd.service ",
		run(t, "perl", "-e", skipped, packaged(t, "etc/needrestart/conf.d/shearpin.conf"),
			"shearpin.service", "shearpin-agent.service", "shearpin-engine.service", "shearpin-etcd.service"))
}

func TestSystemdAcceptsTheUnits(t *testing.T) {
	for _, name := range []string{
		"shearpin.service", "shearpin-agent.service", "shearpin-engine.service",
		"shearpin-etcd.service", "shearpin-backup@.service", "shearpin-backup.service",
	} {
		assert.NotContains(t, read(t, "systemd/"+name), "RestartPrevent", "a panic has the exit status of a wrong configuration")
		// systemd-analyze checks that the programs exist.
		unit := filepath.Join(t.TempDir(), name)
		paths := strings.NewReplacer("=/usr/bin/shearpin ", "="+packaged(t, "usr/bin/shearpin")+" ",
			"=/bin/kill ", "=/bin/sh ", "=/usr/lib/", "="+packaged(t, "usr/lib")+"/")
		text := paths.Replace(read(t, "systemd/"+name))
		require.NoError(t, os.WriteFile(unit, []byte(text), 0o644))
		assert.NotContains(t, run(t, "systemd-analyze", "verify", "--man=no", unit), name, "a key that it ignores is only a warning")
		run(t, "systemd-analyze", "security", "--offline=yes", "--threshold=15", unit)
	}
}

func TestMandocAcceptsTheManPage(t *testing.T) {
	page := packaged(t, "usr/share/man/man1/shearpin.1.gz")
	assert.Empty(t, run(t, "mandoc", "-T", "lint", "-W", "warning", page))
	assert.Contains(t, run(t, "mandoc", "-T", "html", page), "--bytes-per-second=RATE")
}

func TestTheConfigurationOfTheContainersIsValid(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "cluster.yaml")
	require.NoError(t, os.WriteFile(file, []byte(strings.ReplaceAll(read(t, "container/cluster.yaml"), "/var/lib/shearpin/", "")), 0o600))
	t.Setenv("SHEARPIN_PASSWORD", "secret")
	run(t, "go", "run", "-C", top, "./rebalance/cmd/shearpin", "serve", "--check", "--config", file)
}

func TestLintianFindsNoError(t *testing.T) {
	needs(t, "lintian") // before both packages are built
	needs(t, "dpkg-deb")
	deb, err := build()
	require.NoError(t, err)
	// the last committer's
	run(t, "lintian", "--fail-on", "error", "--suppress-tags", "bogus-mail-host,bogus-mail-host-in-debian-changelog", deb, etcdPackage(t))
}

func TestPackageContainsModuleLicences(t *testing.T) {
	hasLicences(t, packaged(t, "usr/share/doc/shearpin"), packaged(t, "usr/bin/shearpin"))
	assert.Contains(t, run(t, "zgrep", "^==> ", packaged(t, "usr/share/doc/shearpin/third-party-licences.gz")),
		"/zstd/internal/xxhash: ", "a package with its own")
}

func hasLicences(t *testing.T, docs, program string) {
	t.Helper()
	licences := run(t, "zgrep", "^==> ", filepath.Join(docs, "third-party-licences.gz"))
	info, err := buildinfo.ReadFile(program)
	require.NoError(t, err)
	require.NotEmpty(t, info.Deps)
	for _, module := range info.Deps {
		assert.Contains(t, licences, "==> "+module.Path+": ")
	}
}

func TestThePackagedManualHasNoDeadLinks(t *testing.T) {
	dir := packaged(t, "usr/share/doc/shearpin")
	pages, err := filepath.Glob(filepath.Join(dir, "*.md"))
	require.NoError(t, err)
	require.NotEmpty(t, pages)
	for _, page := range pages {
		prose := regexp.MustCompile("(?s)```.*?```").ReplaceAllString(read(t, page), "") // a call of a generic function looks like a link
		for _, link := range regexp.MustCompile(`\]\(([^\s:#)]+)[#)]`).FindAllStringSubmatch(prose, -1) {
			_, err := os.Stat(filepath.Join(dir, link[1]))
			assert.NoError(t, err, filepath.Base(page))
		}
	}
}

// A time that the clocks skip when summer time begins never comes. These zones skip 02:00, 03:00,
// 00:00, 23:00 and 02:45.
func TestBackupTimersFireEveryNight(t *testing.T) {
	timers, err := filepath.Glob("systemd/*.timer")
	require.NoError(t, err)
	require.NotEmpty(t, timers)
	for _, timer := range timers {
		when := regexp.MustCompile(`(?m)^OnCalendar=(.*)`).FindStringSubmatch(read(t, timer))[1]
		for _, zone := range []string{
			"Europe/Berlin", "America/New_York", "Europe/Helsinki", "America/Santiago", "America/Nuuk", "Pacific/Chatham",
		} {
			t.Setenv("TZ", zone)
			nights := run(t, "systemd-analyze", "calendar", "--base-time=2026-12-31 12:00", "--iterations=365", when)
			assert.False(t, strings.Contains(nights, " 2028-01-01 "+when), "%s skips a night in %s", timer, zone) //nolint:testifylint // the list is long
			assert.Contains(t, nights, " 2027-12-31 "+when)
		}
	}
}
