package hosts

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// mountSmallDisk gives a host a disk of 200 MiB until its next boot. Like most users' disks, it has
// ext4, which keeps 5 % of its blocks for root. The hosts can't set up loop devices themselves.
func (h *host) mountSmallDisk(at string) {
	t := h.deployment.t
	t.Helper()
	device := strings.TrimSpace(h.deployment.run(`image=$(mktemp -p "$1"); truncate -s 200M "$image"; mkfs.ext4 -q -b 4096 -m 5 "$image"
		losetup --find --show "$image"; rm "$image"`, h.dir))
	defer h.deployment.run(`losetup --detach "$1"`, device) // the kernel waits until it is unmounted
	numbers := strings.TrimSpace(h.deployment.run(`stat -c '%Hr %Lr' "$1"`, device))
	h.run(fmt.Sprintf("mkdir -p %[1]s; mknod /small-disk b %[2]s; mount -t ext4 /small-disk %[1]s; rm /small-disk", at, numbers))
}

// shrinkDisk moves a host's data and a folder of its journal to a small disk, without a handover.
func (h *host) shrinkDisk() {
	h.mountSmallDisk("/small")
	h.run(`touch /var/lib/shearpin-engine/stopping; systemctl stop shearpin-agent shearpin-engine
		mkdir /small/journal; cp -a /var/lib/shearpin-engine /small/engine; mount --bind /small/engine /var/lib/shearpin-engine
		journal=/run/log/journal/$(cat /etc/machine-id); mkdir -p $journal; mount --bind /small/journal $journal
		systemctl start shearpin-agent shearpin-engine`)
	h.deployment.run("shearpin wait --healthy")
}

// filler passes for an old journal file.
const filler = "/small/journal/system@0000000000000001-0000000000000001.journal~"

// fill appends to a file until its disk is full for the package's user, but not for root. It takes
// several rounds, because ext4 releases some blocks once it has written the data.
func (h *host) fill(file string) {
	h.deployment.t.Helper()
	h.run(fmt.Sprintf(`for round in 1 2 3; do
			! setpriv --reuid shearpin --regid shearpin --clear-groups dd if=/dev/zero bs=4k >> %[1]s; sync -f %[1]s
		done
		test "$(stat -f -c %%a %[1]s)" -lt 16; test "$(stat -f -c %%f %[1]s)" -gt 1000`, file))
}

func (c *busyCluster) fillDisk(h *host) {
	h.fill(filler)
	c.awaitStatus("Make room on " + h.node())
	c.awaitStatus(h.node() + ": its disk is 100% full")
}

// The call has to wait, because the new replica needs a rebalance.
func TestPermissionArrivesAlthoughTheDiskFillsUpDuringTheCall(t *testing.T) {
	c := newIdle(t, 1)
	full := c.hosts[1]
	full.shrinkDisk()
	c.run("shearpin wait --settled; shearpin buckets edit orders --replicas 2")
	full.run(`systemd-run --quiet sh -c 'shearpin engine --hand-over --timeout 5m > /root/call 2>&1; echo "exit $?" >> /root/call'`)
	awaitOutput := func(text string) (output string) {
		c.eventually(func(c *assert.CollectT) {
			output, _ = full.try("cat /root/call") // the file may not exist yet
			assert.Contains(c, output, text)
		})
		return output
	}
	awaitOutput("waiting")
	full.fill(filler)
	c.run("shearpin buckets edit orders --replicas 1")
	output := awaitOutput("exit ")
	assert.Contains(t, output, handedOver+", and its engine may stop\n")
	assert.Contains(t, output, "\nexit 0\n")
	if *engine != "" {
		assert.Contains(t, output, "warning: the engine can't write to its disk")
	}
}

func TestABucketCanLiveOnAnotherDisk(t *testing.T) {
	const create = "shearpin buckets create large --vbuckets 16 --directory /srv/buckets"
	c := newIdle(t, 1)
	for _, h := range c.hosts {
		h.run(block(t, "install.md", "ReadWritePaths"))
	}
	if *engine != "" { // the embedded node keeps all buckets in its folder
		output, err := c.try(create)
		require.Error(t, err, output)
		assert.Contains(t, output, "unable to write to the directory /srv/buckets")
	}
	c.run("shearpin machines restart --yes")
	c.run(create + "; shearpin wait --healthy --buckets large; shearpin set large key value --durable")
	if *engine != "" {
		assert.Contains(t, c.hosts[0].run("find /srv/buckets"), ".couch.")
	}
}
