package main

import (
	"encoding/json"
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
	"github.com/shearpin/shearpin/test/long"
)

// needHosts are the runbooks that use shearpin machines, packages or etcd. Only test/hosts enters those.
var needHosts = []string{
	"Replace a node that is down", "Replace a node that works", "Replace a manager's machine", "Retire a machine", "Move to a larger disk", "A lost store",
	"Rolling restart", "Upgrade engines", "Upgrade Shearpin", "Add a server group", "Grow to three managers", "The only manager is lost",
	"Two machines are lost", "Restore the emptied vbuckets", "All machines are lost",
	"Trust both CAs", "Switch to the new CAs", "Drop the old CAs", "The private folder is lost", "The private folder has leaked",
}

// nodeIsDown is the runbook that begins while clients can't write.
const nodeIsDown = "Replace a node by hand"

// deletedByMistake is the runbook during which clients must not write, or they would bring the documents back themselves.
const deletedByMistake = "Documents deleted by mistake"

// powerFailure begins while clients can't write, and may lose their last writes.
const powerFailure = "A power failure"

// lostStoreFile is followed twice: as it stands, and as withoutBackup, with the change that its notes give.
const (
	lostStoreFile = "A lost store file"
	withoutBackup = lostStoreFile + ", without a backup"
)

// troubles cause the problem that each runbook solves, by the heading above its commands.
var troubles = map[string]func(s *site){
	"Upgrade engines by hand": func(*site) {},

	nodeIsDown:       func(s *site) { s.machines[1].kv.end(syscall.SIGKILL) },
	"Move to agents": func(*site) {},
	"Back from agents": func(s *site) {
		m := s.machines[0]
		s.startAgent(m)
		s.require("shearpin nodes edit "+m.name+" --agent "+m.agentAddr, "")
		s.configure(s.members())
		s.require("shearpin reload", "")
	},

	"Make room":  fillDisk,
	powerFailure: cutPower,

	deletedByMistake: func(s *site) {
		s.require("shearpin backup create orders backups/orders", "1000 changes")
		for doc := range 1000 {
			require.NoError(s.t, s.documents.clients[0].Delete(s.t.Context(), workload.NewContent(1, 100).Key(doc), 0))
		}
		s.require("shearpin backup create orders backups/orders", "incremental, 1000 changes")
	},

	"A lost manager": func(s *site) { s.manager.end(syscall.SIGKILL) },
	lostStoreFile: func(s *site) {
		s.require("shearpin store backup shearpin.backup", "")
		s.require("shearpin rebalance --remove n0", "")
		s.require("shearpin rebalance --add n0="+s.machines[0].addr+",rack-a", "")
		s.manager.end(syscall.SIGKILL)
		require.NoError(s.t, os.Remove(filepath.Join(s.dir, "shearpin.db")))
	},
	withoutBackup: func(s *site) {
		s.manager.end(syscall.SIGKILL)
		require.NoError(s.t, os.Remove(filepath.Join(s.dir, "shearpin.db")))
		s.startManager() // as often as the service is allowed to try
		_ = s.manager.cmd.Wait()
	},
	"A rebalance that failed": func(s *site) {
		s.startNode(s.machines[4])
		s.fault(s.machines[4], http.MethodPost, "/faults", `{"match": {"direction": "received", "opcodes": ["DCP_ADD_STREAM"]}, "do": {"action": "drop"}}`)
		var started struct{ ID string }
		s.require("shearpin rebalance --detach --json --add n4="+s.machines[4].addr+",rack-a > id", "")
		text, err := os.ReadFile(filepath.Join(s.dir, "id"))
		require.NoError(s.t, err)
		require.NoError(s.t, json.Unmarshal(text, &started))
		s.awaitStatus(func(status rebalance.Status) bool { return status.Progress != nil && status.Progress.MovesPlanned > 0 })
		s.machines[4].kv.end(syscall.SIGKILL)
		var report rebalance.Report
		s.ask("/reports/"+started.ID, &report)
		require.Equal(s.t, rebalance.Failed, report.Outcome)
		s.configure(s.members())
		s.require("shearpin reload", "")
		s.own = []string{"host=" + s.machines[4].host}
	},
}

// cutPower kills all services once the documents are on disk, and starts them again without n1.
func cutPower(s *site) {
	for _, m := range s.machines[:4] {
		engine, err := kv.Connect(s.t.Context(), kv.Endpoint{Node: m.name, Addr: m.addr}, "orders")
		require.NoError(s.t, err)
		copies, err := engine.VBucketStates(s.t.Context())
		require.NoError(s.t, err)
		for vb, info := range copies {
			require.NoError(s.t, engine.SeqnoPersistence(s.t.Context(), vb, info.HighSeqno))
		}
		require.NoError(s.t, engine.Close())
	}
	s.manager.end(syscall.SIGKILL)
	for _, m := range s.machines[:4] {
		if m.kv.end(syscall.SIGKILL); m.name != "n1" {
			s.startNode(m)
			s.awaitNode(m)
		}
	}
	s.startManager()
	s.awaitStatus(func(status rebalance.Status) bool {
		notBack := func(n rebalance.NodeStatus) bool { return n.Node != "n1" && n.State != rebalance.NodeUp }
		return status.Unsafe != nil && !slices.ContainsFunc(status.Nodes, notBack)
	})
}

// fillDisk returns when the manager has noticed.
func fillDisk(s *site) {
	full := s.machines[1]
	s.fault(full, http.MethodPost, "/faults", `{"do": {"action": "full-disk"}}`)
	s.write()
	s.awaitStatus(func(status rebalance.Status) bool {
		return slices.ContainsFunc(status.Nodes, func(n rebalance.NodeStatus) bool { return n.Node == full.name && n.Problem == rebalance.NodeFull })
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

// Each runbook's commands, as they are on the page, solve its problem while clients write. No document is lost.
func TestRunbooks(t *testing.T) {
	long.Only(t)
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
			s := newSite(t, engine)
			trouble(s)
			s.idle = book.title == deletedByMistake || book.title == powerFailure
			if book.title != nodeIsDown { // there they begin after the failover
				s.write()
			}
			for _, line := range book.lines {
				s.enter(line)
			}
			s.requireDocuments()
			s.requireConfigured()
		})
	}
	for title := range troubles {
		assert.True(t, known[title], "the page has no runbook %q", title)
	}
}
