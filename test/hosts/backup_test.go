package hosts

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
)

func TestTheNightlyBackupCanBeRestored(t *testing.T) {
	d := newDeployment(t, 1)
	h := d.hosts[0]
	h.install()
	d.run(oneHostInit(t))
	h.shearpin("buckets create my-stock --vbuckets 8 --replicas 0") // systemd gives a dash in an instance name a meaning of its own
	h.run(strings.Replace(block(t, "backup.md", "shearpin-backup@"), "orders", "my-stock", 1))
	assert.Contains(t, h.run("systemctl list-timers"), "shearpin-backup@my-stock.service")

	const folder = "/var/lib/shearpin-backup/my-stock"
	h.shearpin("backup create my-stock " + folder) // as root
	h.shearpin("set my-stock key value")
	h.run("systemctl start shearpin-backup@my-stock.service")
	assert.Regexp(t, `(?m)^2 +complete +incremental`, h.shearpin("backup check "+folder))

	h.shearpin("buckets flush my-stock --yes")
	h.shearpin("backup restore " + folder + " my-stock")
	assert.Contains(t, h.shearpin("get my-stock key"), "value")

	h.shearpin("buckets create --vbuckets 8 --replicas 0 -- -5%.off")
	h.run("systemctl start shearpin-backup@-5%.off.service")
	assert.Contains(t, h.shearpin("backup check /var/lib/shearpin-backup/-5%.off"), "complete")

	// On the operator's machine, these commands find the folder that init wrote.
	assert.Contains(t, d.run("shearpin set my-stock key other; shearpin backup create-cluster saved; shearpin get my-stock key"), "other")

	h.run("dpkg --purge shearpin")
	assert.NotContains(t, h.run("systemctl list-timers --all; ls /etc/systemd/system/timers.target.wants"), "shearpin")
	h.run("test -f " + folder + "/000002/index.json")
}

// shopCollections are where the application keeps its documents, as bucket, scope and collection.
var shopCollections = [][3]string{{"orders", "_default", "_default"}, {"orders", "shop", "open"}, {"stock", "shop", "items"}}

// eachShopDocument calls do for the keys from and up to, but not including, to, in each collection.
func eachShopDocument(cluster *gocb.Cluster, from, to int, do func(c *gocb.Collection, key, value string)) {
	for _, at := range shopCollections {
		for i := from; i < to; i++ {
			do(cluster.Bucket(at[0]).Scope(at[1]).Collection(at[2]), fmt.Sprint("key", i), fmt.Sprint(at, i))
		}
	}
}

func TestLostClusterIsRestoredFromNightlyBackup(t *testing.T) {
	const folder, documents = "/var/lib/shearpin-cluster-backup", 300
	needs.Program(t, "prometheus")
	c := newCloud(t, 3).followTutorial()
	h := c.hosts[0]
	h.shearpin("buckets create stock --vbuckets 16 --replicas 2 --eviction full_eviction --quota 128MiB")
	h.shearpin("users edit shop --role 'bucket_full_access:*' --role 'scope_admin:*'")
	h.shearpin("users add report --role data_reader:stock")
	h.shearpin("auto-failover on --after 77s")
	old := c.cluster()
	for _, at := range shopCollections[1:] {
		collections := old.Bucket(at[0]).CollectionsV2()
		require.NoError(t, collections.CreateScope(at[1], nil))
		require.NoError(t, collections.CreateScope("empty", nil))
		require.NoError(t, collections.CreateCollection(at[1], at[2], &gocb.CreateCollectionSettings{MaxExpiry: time.Hour}, nil))
	}
	write := func(documents *gocb.Collection, key, value string) {
		_, err := documents.Upsert(key, value, nil)
		require.NoError(t, err)
	}
	users := h.shearpin("users")
	assert.Contains(t, h.shearpin("status"), "no backup has been made yet")

	c.step("the timer backs up, and Prometheus notices a failure", func(d *deployment) {
		h.run(block(d.t, "backup.md", "shearpin-backup.timer"))
		assert.Contains(d.t, h.run("systemctl list-timers"), "shearpin-backup.service")
		eachShopDocument(old, 0, documents/2, write)
		h.run("systemctl start shearpin-backup.service")
		assert.Empty(d.t, h.run("find "+folder+" -perm /077"))
		eachShopDocument(old, documents/2, documents, write)

		d.startPrometheus()
		began := time.Now()
		d.awaitSeries(began, 2, "time() - shearpin_backup_completed_timestamp_seconds < 600")
		h.run("mount --bind -o ro " + folder + "/buckets/stock " + folder + "/buckets/stock")
		h.run("! systemctl start shearpin-backup.service")
		d.awaitSeries(began, 1, `ALERTS{alertstate="firing",alertname="ShearpinBackupFailed",bucket="stock"}`)
		assert.Regexp(d.t, "stock was last backed up at .*; the last attempt failed", h.shearpin("status"))
		h.run("umount " + folder + "/buckets/stock; systemctl start shearpin-backup.service")
		d.awaitSeries(began, 0, `ALERTS{alertname=~"ShearpinBackup.*"}`)
	})

	offsite := filepath.Join(t.TempDir(), "backups")
	c.run(`scp -rp "tester@$1:$2" "$3"; rm -r cluster start.sh`, h.address(), folder, offsite)
	require.NoError(t, old.Close(nil))
	for _, lost := range c.hosts {
		lost.cut()
	}
	for range 3 {
		c.addHost(t)
	}
	for _, h := range c.hosts[3:] {
		h.awaitLogin()
		h.install()
	}
	addresses := strings.NewReplacer("10.0.0.1", "10.0.0.4", "10.0.0.2",
		"10.0.0.5", "10.0.0.3", "10.0.0.6", "n0=", "m0=", "n1=", "m1=", "n2=", "m2=")
	c.run(addresses.Replace(c.adapt(initCommands(t))) + "ln -s m0 cluster/n0") // where the test looks for the authority
	h, c.seeds = c.hosts[3], addresses.Replace(c.seeds)
	h.run("rm /home/admin/.bashrc") // scp fails with any shell that prints text
	c.follow("All machines are lost", "copy="+offsite)

	restored := c.cluster()
	eachShopDocument(restored, 0, documents, func(documents *gocb.Collection, key, want string) {
		found, err := documents.Get(key, nil)
		require.NoError(t, err, want)
		var value string
		require.NoError(t, found.Content(&value))
		require.Equal(t, want, value)
	})
	scopes, err := restored.Bucket("stock").CollectionsV2().GetAllScopes(nil)
	require.NoError(t, err)
	assert.Len(t, scopes, 3)
	assert.Contains(t, fmt.Sprintf("%+v", scopes), "MaxExpiry:1h0m0s")
	assert.Equal(t, users, h.shearpin("users"))
	status := h.shearpin("status --json")
	assert.Contains(t, status, `"after_s":77`)
	assert.Regexp(t, `"name":"stock","uuid":"\w+","vbuckets":16,"replicas":2,"quota_bytes":134217728,`, status)
	assert.NotRegexp(t, `"n\d"|10\.0\.0\.[123]\b`, status)
	h.shearpin("wait --healthy")
	assert.Contains(t, h.run("cd /etc/shearpin; ! shearpin backup restore-cluster /var/tmp/backups"), "the cluster has documents")
}

// The first host is the whole cluster, and the second has the repository.
func TestABackupIsRestoredFromItsCopyAfterItsMachineIsGone(t *testing.T) {
	restic := needs.Program(t, "restic")
	d := newDeployment(t, 2)
	h, vault := d.hosts[0], d.hosts[1]
	const password = "a password for the copy"
	manual := func(containing string) string {
		return strings.NewReplacer("10.0.0.9", vault.address(), "YOUR PASSWORD", password).Replace(block(t, "backup.md", containing))
	}
	h.install()
	d.run(oneHostInit(t))
	h.shearpin("users add shop --role bucket_full_access:orders")
	h.shearpin("set orders first confidential")
	users := h.shearpin("users")

	// The hosts can't download restic, and ssh-copy-id would ask for the account's password.
	d.run(`scp "$1" "root@$2:/usr/bin/restic"`, restic, h.address())
	makeKey, _, _ := strings.Cut(manual("ssh-copy-id"), "\n")
	h.run(makeKey + "; ssh-keyscan " + vault.address() + " > /var/lib/shearpin/.ssh/known_hosts")
	vault.run("useradd --create-home --password '*' vault; install -D -m 644 /root/.ssh/authorized_keys /home/vault/.ssh/authorized_keys")
	vault.run("echo '" + h.run("cat /var/lib/shearpin/.ssh/id_ed25519.pub") + "' >> /home/vault/.ssh/authorized_keys")
	h.run(manual("restic init"))
	const copied = `(?m)^orders was last backed up at [^,]+, and copied off its machine`
	before := regexp.MustCompile(copied).FindString(h.shearpin("status"))
	require.NotEmpty(t, before, h.shearpin("status"))
	assert.NotContains(t, h.run("systemctl show shearpin-backup.service; journalctl -u shearpin-backup"), password)

	h.shearpin("set orders second 2")
	vault.run("mv /home/vault/shearpin /home/vault/away")
	h.run("! systemctl start shearpin-backup.service")
	assert.Regexp(t, regexp.QuoteMeta(before)+"; the last attempt failed .* not copied", h.shearpin("status"))
	vault.run("mv /home/vault/away /home/vault/shearpin")
	h.run("systemctl start shearpin-backup.service")
	assert.Regexp(t, copied+"$", h.shearpin("status"))
	vault.run("! grep -r -e confidential -e orders /home/vault/shearpin")

	h.reinstall()
	d.run("rm -r cluster start.sh; " + oneHostInit(t))
	d.run("export RESTIC_PASSWORD=$1 RESTIC_CACHE_DIR=cache; "+manual("restore latest"), password)
	d.follow("All machines are lost", "host="+h.address())
	assert.Equal(t, "confidential", h.shearpin("get orders first"))
	assert.Equal(t, "2", h.shearpin("get orders second"))
	assert.Equal(t, users, h.shearpin("users"))

	d.step("a deleted bucket", func(*deployment) {
		h.run("systemctl start shearpin-backup.service")
		assert.Contains(d.t, h.shearpin("buckets delete orders --yes"), "took roles from shop (bucket_full_access:orders)")
		_, giveBack, _ := strings.Cut(h.run("cd /etc/shearpin; "+manual("--bucket orders")), "To give that back:  shearpin ")
		h.shearpin(giveBack)
		assert.Equal(d.t, users, h.shearpin("users"))
		assert.Equal(d.t, "2", h.shearpin("get orders second"))
	})
	d.step("saved changes need no manager's file", func(*deployment) {
		const folder = "/var/lib/shearpin-agent/diverged/saved"
		h.shearpin("backup create orders " + folder)
		h.shearpin("buckets flush orders --yes")
		h.run(strings.ReplaceAll(block(d.t, "copies.md", "backup show"), "FOLDER", folder))
		assert.Equal(d.t, "2", h.shearpin("get orders second"))
	})
}
