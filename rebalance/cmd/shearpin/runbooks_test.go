package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// needHosts are the runbooks that use shearpin machines, packages or etcd. Only
// test/hosts enters those.
var needHosts = []string{
	"Replace a node that is down", "Replace a node that works", "Replace a manager's machine",
	"Retire a machine", "Move to a larger disk", "A lost store",
	"Rolling restart", "Upgrade engines", "Upgrade Shearpin", "Add a server group", "Grow to three managers", "The only manager is lost",
	"Two machines are lost", "Restore the emptied vbuckets", "All machines are lost",
	"Shut down all machines", "Start all machines again",
	"Trust both CAs", "Switch to the new CAs", "Drop the old CAs", "The private folder is lost", "The private folder has leaked",
}

// nodeIsDown is the runbook that begins while clients can't write.
const nodeIsDown = "Replace a node by hand"

// deletedByMistake is the runbook during which clients must not write, or they would bring the
// documents back themselves.
const deletedByMistake = "Documents deleted by mistake"

// powerFailure begins while clients can't write, and may lose their last writes.
const powerFailure = "A power failure"

// lostStoreFile is followed twice: as it stands, and as withoutBackup, with the change that its
// notes give.
const (
	lostStoreFile = "A lost store file"
	withoutBackup = lostStoreFile + ", without a backup"
)

// troubles cause the problem that each runbook solves, by the heading above its commands.
var troubles = map[string]func(rc *runbookCluster){
	"Upgrade engines by hand": func(*runbookCluster) {},

	nodeIsDown:       func(rc *runbookCluster) { rc.machines[1].kv.end(syscall.SIGKILL) },
	"Move to agents": func(*runbookCluster) {},
	"Back from agents": func(rc *runbookCluster) {
		m := rc.machines[0]
		rc.startAgent(m)
		rc.require("shearpin nodes edit "+m.name+" --agent "+m.agentAddr, "")
		rc.configure(rc.members())
		rc.require("shearpin reload", "")
	},

	"Make room":  fillDisk,
	powerFailure: cutPower,

	deletedByMistake: func(rc *runbookCluster) {
		rc.require("shearpin backup create orders backups/orders", "1000 changes")
		for doc := range 1000 {
			require.NoError(rc.t, rc.documents.clients[0].Delete(rc.t.Context(), workload.NewContent(1, 100).Key(doc), 0))
		}
		rc.require("shearpin backup create orders backups/orders", "incremental, 1000 changes")
	},

	"Copies that differ": func(rc *runbookCluster) {
		var chains vbmap.Map
		rc.ask("/buckets/orders/map", &chains)
		vb := vbmap.VBucketOf("damaged", len(chains))
		active := rc.machines[slices.IndexFunc(rc.machines, func(m *machine) bool { return m.name == chains[vb].Active() })]
		rc.require("shearpin verify orders", "")
		rc.fault(active, http.MethodPost, "/faults",
			`{"match": {"direction": "sent", "opcodes": ["DCP_MUTATION"]}, "times": 1, "do": {"action": "damage"}}`)
		rc.require("shearpin set orders damaged value; ! shearpin verify orders --values", "1 documents differ")
		rc.own = []string{"node=" + active.name, fmt.Sprint("vbuckets=", vb)}
	},

	"Collections in conflict": giveOneIDTwoNames,

	"A lost manager": func(rc *runbookCluster) { rc.manager.end(syscall.SIGKILL) },
	lostStoreFile: func(rc *runbookCluster) {
		rc.require("shearpin store backup shearpin.backup", "")
		rc.require("shearpin rebalance --remove n0", "")
		rc.require("shearpin rebalance --add n0="+rc.machines[0].addr+",rack-a", "")
		rc.manager.end(syscall.SIGKILL)
		require.NoError(rc.t, os.Remove(filepath.Join(rc.dir, "shearpin.db")))
	},
	withoutBackup: func(rc *runbookCluster) {
		rc.manager.end(syscall.SIGKILL)
		require.NoError(rc.t, os.Remove(filepath.Join(rc.dir, "shearpin.db")))
		rc.startManager() // as often as the service is allowed to try
		_ = rc.manager.cmd.Wait()
	},
	"A rebalance that failed": func(rc *runbookCluster) {
		rc.startNode(rc.machines[4])
		rc.fault(rc.machines[4], http.MethodPost, "/faults",
			`{"match": {"direction": "received", "opcodes": ["DCP_ADD_STREAM"]}, "do": {"action": "drop"}}`)
		var started struct{ ID string }
		rc.require("shearpin rebalance --detach --json --add n4="+rc.machines[4].addr+",rack-a > id", "")
		text, err := os.ReadFile(filepath.Join(rc.dir, "id"))
		require.NoError(rc.t, err)
		require.NoError(rc.t, json.Unmarshal(text, &started))
		rc.awaitStatus(func(status rebalance.Status) bool { return status.Progress != nil && status.Progress.MovesPlanned > 0 })
		rc.machines[4].kv.end(syscall.SIGKILL)
		var report rebalance.Report
		rc.ask("/reports/"+started.ID, &report)
		require.Equal(rc.t, rebalance.Failed, report.Outcome)
		rc.configure(rc.members())
		rc.require("shearpin reload", "")
		rc.own = []string{"host=" + rc.machines[4].host}
	},
}

// cutPower kills all services once the documents are on disk, and starts them again without n1.
func cutPower(rc *runbookCluster) {
	for _, m := range rc.machines[:4] {
		engine, err := kv.Connect(rc.t.Context(), kv.Endpoint{Node: m.name, Addr: m.addr}, "orders")
		require.NoError(rc.t, err)
		copies, err := engine.VBucketStates(rc.t.Context())
		require.NoError(rc.t, err)
		for vb, info := range copies {
			require.NoError(rc.t, engine.SeqnoPersistence(rc.t.Context(), vb, info.HighSeqno))
		}
		require.NoError(rc.t, engine.Close())
	}
	rc.manager.end(syscall.SIGKILL)
	for _, m := range rc.machines[:4] {
		if m.kv.end(syscall.SIGKILL); m.name != "n1" {
			rc.startNode(m)
			rc.awaitNode(m)
		}
	}
	rc.startManager()
	rc.awaitStatus(func(status rebalance.Status) bool {
		notBack := func(n rebalance.NodeStatus) bool { return n.Node != "n1" && n.State != rebalance.NodeUp }
		return status.Unsafe != nil && !slices.ContainsFunc(status.Nodes, notBack)
	})
}

// fillDisk returns when the manager has noticed.
func fillDisk(rc *runbookCluster) {
	full := rc.machines[1]
	rc.fault(full, http.MethodPost, "/faults", `{"do": {"action": "full-disk"}}`)
	rc.write()
	rc.awaitStatus(func(status rebalance.Status) bool {
		return slices.ContainsFunc(status.Nodes, func(n rebalance.NodeStatus) bool {
			return n.Node == full.name && n.Problem == rebalance.NodeFull
		})
	})
}

// giveOneIDTwoNames does what two programs might do while no manager runs. Each of them reaches
// one node, creates a collection there under the same ID, and writes a document to it.
func giveOneIDTwoNames(rc *runbookCluster) {
	var chains vbmap.Map
	rc.ask("/buckets/orders/map", &chains)
	rc.manager.end(os.Interrupt)
	for i, name := range []string{"carts", "items"} {
		m := rc.machines[i]
		engine, err := kv.Connect(rc.t.Context(), kv.Endpoint{Node: m.name, Addr: m.addr}, "orders")
		require.NoError(rc.t, err)
		require.NoError(rc.t, engine.SetManifest(rc.t.Context(), kv.Manifest{Text: fmt.Appendf(nil,
			`{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"},{"name":%q,"uid":"8"}]}]}`, name)}))
		require.NoError(rc.t, engine.Close())
		key := name
		for chains[vbmap.VBucketOf(key, len(chains))].Active() != m.name {
			key += "x"
		}
		rc.require("shearpin set orders "+key+" value --collection _default."+name+" --node "+m.addr, "")
	}
	rc.startManager()
	rc.awaitStatus(func(status rebalance.Status) bool {
		return slices.ContainsFunc(status.Buckets[0].ProblemDetails, func(p rebalance.HealthProblem) bool {
			return p.Kind == rebalance.ProblemCollections
		})
	})
}

// runbook is one section of the page.
type runbook struct {
	title string
	lines []string
}

func readRunbooks(t *testing.T) []runbook {
	t.Helper()
	var pages []byte
	for _, name := range []string{"runbooks.md", "by-hand.md"} {
		page, err := os.ReadFile("../../../docs/" + name)
		require.NoError(t, err)
		pages = append(pages, page...)
	}
	var books []runbook
	title, inside := "", false
	for line := range strings.Lines(string(pages)) {
		line = strings.TrimSpace(line)
		switch {
		case line == "```sh":
			inside = true
			if len(books) == 0 || books[len(books)-1].title != title {
				books = append(books, runbook{title: title})
			}
		case line == "```":
			inside = false
		case inside:
			last := &books[len(books)-1]
			last.lines = append(last.lines, line)
		case strings.HasPrefix(line, "#"):
			title = strings.TrimLeft(line, "# ")
		}
	}
	at := slices.IndexFunc(books, func(b runbook) bool { return b.title == lostStoreFile })
	require.GreaterOrEqual(t, at, 0, lostStoreFile)
	restores := func(line string) bool { return strings.HasPrefix(line, "shearpin store restore") }
	return append(books, runbook{title: withoutBackup, lines: slices.DeleteFunc(slices.Clone(books[at].lines), restores)})
}

// Each runbook's commands, as they are on the page, solve its problem while clients write. No
// document is lost.
func TestRunbooks(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	known := make(map[string]bool)
	for _, book := range readRunbooks(t) {
		known[book.title] = true
		if slices.Contains(needHosts, book.title) || !long.Runs(book.title, "A lost manager") {
			continue
		}
		t.Run(book.title, func(t *testing.T) {
			t.Parallel()
			trouble := troubles[book.title]
			require.NotNil(t, trouble, "nobody knows what this runbook is for")
			engine := "8.0"
			if book.title == "Upgrade engines by hand" {
				engine = "7.2"
			}
			rc := newRunbookCluster(t, engine)
			trouble(rc)
			rc.idle = book.title == deletedByMistake || book.title == powerFailure
			if book.title != nodeIsDown { // there they begin after the failover
				rc.write()
			}
			for _, line := range book.lines {
				rc.enter(line)
			}
			rc.requireDocuments()
			rc.requireConfigured()
		})
	}
	for title := range troubles {
		assert.True(t, known[title], "the page has no runbook %q", title)
	}
}
