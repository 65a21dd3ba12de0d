package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/test/long"
)

func TestADeletedBucketIsRestoredWithItsSettingsAndTheAdviceGivesItsRolesBack(t *testing.T) {
	p := newPlaybook(t)
	refused := func(line string) string {
		printed, status := p.enter(line, false)
		require.Equal(t, exitFailed, status, line)
		return printed
	}
	follow := func(printed, command string) {
		require.Contains(t, printed, command+"\n")
		p.must(strings.TrimPrefix(command, "shearpin "))
	}
	const backUp, restore = "backup create-cluster $DIR/b --keep 1", "backup restore-cluster $DIR/b --bucket stock"
	p.must("buckets create stock --vbuckets 2 --replicas 0 --quota 64MiB --eviction full_eviction")
	p.must("collections create stock _default.items --max-ttl 7200 && set stock item saved --collection _default.items")
	p.must("users add shop --role data_reader:orders --role data_writer:stock && users add job --role data_reader:stock && " + backUp)
	assert.Contains(t, refused(restore), "no complete backup of a deleted bucket")

	const roles = "roles from job (data_reader:stock) and shop (data_writer:stock)"
	assert.Contains(t, refused("buckets delete stock"), "would also take "+roles)
	assert.Contains(t, p.must("buckets delete stock --yes"), "took "+roles)
	p.must("users remove job && " + backUp)

	// Somebody creates another bucket with that name, which the next backup saves.
	p.must("buckets create stock --vbuckets 4 --replicas 0 && " + backUp)
	assert.Contains(t, refused(restore), "exists with other settings")
	p.must("set stock new 1")
	follow(refused(restore), advice.RestoreInto(filepath.Join(p.scratch, "b", "buckets", "stock"), "stock", 1).Command)
	assert.Contains(t, p.must("get stock item --collection _default.items"), "saved")
	p.must("buckets delete stock --yes && set orders key0 later")

	assert.NotContains(t, p.must(restore+" --backup 1 --dry-run && buckets list"), "stock")
	printed := p.must(restore + " --backup 1")
	assert.Contains(t, p.must("get stock item --collection _default.items"), "saved")
	assert.Regexp(t, "items +7200s", p.must("collections list stock"))
	assert.Regexp(t, `"name":"stock","uuid":"\w+","vbuckets":2,"replicas":0,"quota_bytes":67108864,.*full_eviction`,
		p.must("buckets --json"))
	assert.Contains(t, p.must("get orders key0"), "later")
	assert.NotContains(t, p.must("users"), "stock")
	follow(printed, advice.GiveRoles("shop", []string{"data_reader:orders", "data_writer:stock"}, true))
	follow(printed, advice.GiveRoles("job", []string{"data_reader:stock"}, false))
	assert.Contains(t, p.must("buckets delete stock --yes"), "took "+roles)
}

func TestSavedChangesAreRestoredOnAMachineWithoutAManager(t *testing.T) {
	long.Only(t)
	t.Parallel()
	c := newFaultyCluster(t, 2, 2, 1)
	machine := filepath.Join(c.dir, "machine")
	c.require("shearpin backup create orders machine/diverged/saved && shearpin backup create orders other")
	c.require("shearpin buckets flush orders --yes")
	agent := fmt.Appendf(nil, "node: n1\nengine: %q\nlisten: 127.0.0.1:1\nstate: agent.state\n", c.nodes[1].Addr())
	require.NoError(t, os.WriteFile(filepath.Join(machine, "agent.yaml"), agent, 0o600))

	printed, err := shell(t, machine, "shearpin backup restore ../other orders")
	require.Error(t, err, "that folder may be of any cluster: %s", printed)
	printed, err = shell(t, machine, "shearpin backup restore diverged/saved orders")
	require.NoError(t, err, printed)
	c.requireDocuments()
}
