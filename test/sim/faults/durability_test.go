//go:build long

package faults

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/test/race"
)

// In this file, A is the node with a vbucket's active, and B and C have its replicas.

// levels has the rows of the manual's table. Each says which copies may lack a write when it is
// acknowledged, and which may have it only in memory.
var levels = map[string]struct {
	level             mcbp.DurabilityLevel
	lacking, inMemory []string
}{
	"none":                        {0, []string{"B", "C"}, []string{"A"}},
	"majority":                    {mcbp.DurabilityMajority, []string{"C"}, []string{"A", "B"}},
	"majority_and_persist_active": {mcbp.DurabilityMajorityAndPersist, []string{"C"}, []string{"B"}},
	"persist_to_majority":         {mcbp.DurabilityPersistToMajority, []string{"C"}, nil},
}

// disasters has the columns of that table. Each has the steps of a fault, and those of the
// operator.
var disasters = map[string]struct{ fault, remedy string }{
	"An engine crashes":    {"crash A, mend-network, start A", ""},
	"A machine dies":       {"crash A, kill-agent A, mend-network", ""},
	"A machine is cut off": {"cut A, unhang B, unhang C", ""},
	"One machine dies, and another crashes": {
		"crash A, crash B, kill-agent A, mend-network, start B", "now failover A --allow-unsafe",
	},
	"All machines lose power": {
		"stop-manager, crash A, crash B, crash C, kill-agent A, kill-agent B, kill-agent C, mend-network, boot A B C, start-manager", "",
	},
	"Two machines die": {"crash A, crash B, kill-agent A, kill-agent B, mend-network", "now failover A B --allow-unsafe"},
}

// A cell that says "May be lost" must really lose its write. Otherwise the worst case hasn't come
// about, and the other cells would prove nothing.
func TestEachLevelSurvivesWhatTheManualSays(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	table := durabilityTable(t)
	require.Len(t, table, 1+len(levels))
	for _, row := range table[1:] {
		require.Len(t, row, 1+len(disasters))
		for i, cell := range row[1:] {
			level, disaster := row[0], table[0][1+i]
			t.Run(level+"/"+disaster, func(t *testing.T) {
				t.Parallel()
				inTime(t, func(t *testing.T) { assert.Equal(t, cell, fateOfWrite(t, level, disaster)) })
			})
		}
	}
}

// durabilityTable returns the cells of the table in the manual, beginning with its heading.
func durabilityTable(t *testing.T) (rows [][]string) {
	page, err := os.ReadFile("../../../docs/durability.md")
	require.NoError(t, err)
	for line := range strings.Lines(strings.ReplaceAll(string(page), "`", "")) {
		if strings.HasPrefix(line, "| ") {
			rows = append(rows, strings.Split(strings.Trim(line, "| \n"), " | "))
		}
	}
	return rows
}

// fateOfWrite makes a write that has reached no more than its level demands, lets a disaster
// follow, and says whether the write is still there.
func fateOfWrite(t *testing.T, level, disaster string) string {
	require.Contains(t, levels, level)
	require.Contains(t, disasters, disaster)
	w := newWorld(t, shape{nodes: 3, replicas: 2, agents: true, declared: []string{firstBucket}}, 1, new(counts))
	at, c := vbucket{firstBucket, 0}, w.newClient()
	defer c.close()
	chain := w.chainOf(at)
	roles := strings.NewReplacer("A", chain[0], "B", chain[1], "C", chain[2])
	w.automate([]string{"after_s=15", "rebuild_after_s=1", "add_back_after_s=30"})
	require.True(t, within(clientTimeout, w.takesDurableWrites))
	elapse(catchUpTime)

	for _, node := range levels[level].inMemory {
		w.holdDisk(w.machines[roles.Replace(node)])
	}
	for _, node := range levels[level].lacking {
		w.step(roles.Replace("hang " + node))
	}
	c.timeout = clientTimeout
	written, err := c.change(at, documentID{key: "precious"}, document{presence: live, value: "value"}, levels[level].level)
	require.NoError(t, err)
	require.False(t, written.ambiguous)
	w.steps(roles.Replace(disasters[disaster].fault))

	if remedy := disasters[disaster].remedy; remedy != "" {
		elapse(30 * time.Second)
		require.False(t, c.reads(at), "the vbucket serves without the operator's consent")
		require.Regexp(t, ": ok$", w.step(roles.Replace(remedy)))
	}
	c.timeout = requestTimeout
	w.await("the vbucket", time.Second, func() bool {
		isReplaced := w.activeOf(at) != chain[0] || w.conditionOf(w.machines[chain[0]]) == working
		err = c.get(at, "precious")
		return isReplaced && (err == nil || errors.Is(err, mcbp.StatusKeyNotFound)) && c.reads(at)
	})
	if within(clientTimeout, func() bool { return c.get(at, "precious") == nil }) { // a new active has to commit it first
		return "Survives"
	}
	if levels[level].level != 0 {
		warns := slices.ContainsFunc(statusOf(w.status(), at.bucket).Losses, func(l cluster.PossibleLoss) bool {
			return slices.Contains(l.VBuckets, at.vb)
		})
		assert.True(t, warns, "a durable write is lost without a warning")
	}
	return "May be lost"
}

// opStopPersistence makes a real engine keep a bucket's changes in memory.
const opStopPersistence mcbp.Opcode = 0x80

// holdDisk keeps an engine from writing the first bucket to disk until it is killed.
func (w *world) holdDisk(m *machine) {
	if *program == "" {
		w.stopFlusher(m)
	} else {
		client := w.connectTo(m.name, firstBucket)
		answer, err := client.Do(w.t.Context(), &mcbp.Packet{Opcode: opStopPersistence})
		require.NoError(w.t, errors.Join(err, client.Close()))
		require.Equal(w.t, mcbp.StatusSuccess, answer.Status())
	}
	w.t.Cleanup(func() { // a clean stop would wait for the disk
		if m.engine != nil {
			w.crashEngine(m)
		}
	})
}
