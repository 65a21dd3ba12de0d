package page

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// In each story, c is a crash of the replication that the report names, and o is a crash of another
// one. The rebalance starts at s and fails at f, and a full stop is a minute.
func TestOnlyTheCrashThatEndedARebalanceIsBlamed(t *testing.T) {
	link, other := dcp.Replication{Bucket: "orders", Producer: "n0", Consumer: "n1"}, dcp.Replication{Bucket: "carts"}
	cause := &cluster.RebalanceError{Bucket: "orders", Err: &dcp.ReplicationError{Producer: "n0", Consumer: "n1", Err: io.EOF}}
	for story, newestFirst := range map[string][]string{
		"c.socfc": {"", "r1", "", ""},
		"sfcc":    {"", "r1"},
		"c.sf.c":  {"", ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			var r Recent
			var started time.Time
			for _, step := range story {
				switch step {
				case 'c':
					r.RecordReplication(dcp.ReplicationCrashed{Link: link, Reason: io.EOF})
				case 'o':
					r.RecordReplication(dcp.ReplicationCrashed{Link: other, Reason: io.EOF})
				case 's':
					started = time.Now()
				case 'f':
					r.RecordEvent(cluster.RebalanceEnded{Report: cluster.Report{ID: "r1", Started: started, Ended: time.Now(), Err: cause}})
				case '.':
					<-time.After(time.Minute)
				}
			}
			var aborted []string
			for _, c := range r.lastCrashes() {
				aborted = append(aborted, c.Aborted)
			}
			assert.Equal(t, newestFirst, aborted, story)
		})
	}
}

func TestCrashKeepsTheTimeOfItsOwnRestart(t *testing.T) {
	var r Recent
	link := dcp.Replication{Bucket: "orders"}
	r.RecordReplication(dcp.ReplicationCrashed{Link: link, Reason: io.EOF})
	r.RecordReplication(dcp.ConsumerStarted{At: time.Unix(1, 0)})
	assert.Zero(t, r.lastCrashes()[0].Restarted, "that was another replication")
	r.RecordReplication(dcp.ConsumerStarted{Link: link, At: time.Unix(2, 0)})
	r.RecordReplication(dcp.ConsumerStarted{Link: link, At: time.Unix(3, 0)})
	assert.Equal(t, time.Unix(2, 0), r.lastCrashes()[0].Restarted)
}
