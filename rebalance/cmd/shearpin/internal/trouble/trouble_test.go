package trouble_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Each case has the JSON of a status, as far as it differs from that of a healthy cluster. n0=n1 is
// a replication that is down. The output is what the page shows, and then what the commands say.
func TestEachStatusHasItsFindingsAndAdvice(t *testing.T) {
	const healthy = `{"state": "idle",
		"members": [{"name": "n0", "membership": "active"}, {"name": "n1", "membership": "active"}],
		"nodes": [{"node": "n0", "state": "up"}, {"node": "n1", "state": "up"}],
		"buckets": [{"name": "orders", "checked": "2020-01-01T00:00:00Z",
			"map": {"nodes": {"n0": {"active": 2, "replica": 2}, "n1": {"active": 2, "replica": 2}}}}]}`
	never := printable.Stamp(time.Unix(0, 0))
	datadriven.RunTest(t, "testdata/statuses", func(t *testing.T, d *datadriven.TestData) string {
		var status client.Status
		require.NoError(t, json.Unmarshal([]byte(healthy), &status))
		changes := json.NewDecoder(strings.NewReader(strings.ReplaceAll(d.Input, "TIME", `"1970-01-01T00:00:00Z"`)))
		changes.DisallowUnknownFields()
		require.NoError(t, changes.Decode(&status))
		var b strings.Builder
		var broken []cluster.ReplicationRecord
		for _, link := range d.CmdArgs {
			broken = append(broken, cluster.ReplicationRecord{
				Bucket: "orders", Consumer: link.Vals[0],
				Status: dcp.ReplicationStatus{Producer: link.Key, State: "down", LastError: errors.New("refused")},
			})
		}
		report := trouble.ReportOf(status, broken)
		for _, f := range report.Findings {
			fmt.Fprintf(&b, "%s: %s\n", f.Level, strings.Join(append(append([]string{f.Text}, f.Cause...), f.Details...), "\n  "))
			if f.Example != nil {
				fmt.Fprintf(&b, "  explain vb %d\n", *f.Example)
			}
		}
		for _, a := range report.Advice {
			fmt.Fprintf(&b, "do: %s\n", strings.TrimSuffix(a.Text+": "+a.Command, ": "))
		}
		writeCommands(&b, status)
		return strings.ReplaceAll(b.String(), never, "TIME")
	})
}

// tableRow matches a line with a gap between two columns.
var tableRow = regexp.MustCompile(`[^: ]  +\S`)

// writeCommands writes what the command status prints besides its tables, the reasons for which a
// wait goes on, and the first reason why n1 gets no permission to reboot.
func writeCommands(w io.Writer, status client.Status) {
	var printed strings.Builder
	console.New(&printed, false).Status(status)
	for line := range strings.Lines(printed.String()) {
		if !tableRow.MatchString(line) && line != "no backup has been made yet\n" {
			fmt.Fprint(w, "status| ", line)
		}
	}
	for _, u := range conditions.Unmet(status.Status, cluster.Settled) {
		fmt.Fprintf(w, "wait| %s, %s, %q, %q, %d: %s\n", u.Condition, u.Kind, u.Node, u.Bucket, u.VBuckets, u.Reason)
	}
	stop := conditions.Stop{Sort: conditions.Permission, Node: "n1"}
	if obstacles := stop.Obstacles(status.Status, cluster.Settled); len(obstacles) > 0 {
		fmt.Fprintln(w, "permission|", obstacles[0].Reason)
	}
}
