package page

import (
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// This file keeps the latest crashes of replications, together with what followed from each. The
// restart and the failed rebalance are often over before anybody looks at the page.

// crash describes a crash of a replication's connections.
type crash struct {
	At       time.Time `json:"at"`
	Bucket   string    `json:"bucket"`
	Producer string    `json:"producer"`
	Consumer string    `json:"consumer"`
	Cause    []string  `json:"cause"`
	Flight   []string  `json:"flight"`
	// Restarted is when the connections were started again, and Connected when they had reached
	// both engines. Each is zero until then.
	Restarted time.Time `json:"restarted,omitzero"`
	Connected time.Time `json:"connected,omitzero"`
	// Aborted is the ID of the rebalance that has failed because of the crash, if any.
	Aborted string `json:"aborted,omitempty"`
}

// heardCrash is the event of a crash, and what has been learned about that crash since.
type heardCrash struct {
	dcp.ReplicationCrashed
	// heard is when the event arrived. Unlike At, it is always by the manager's clock.
	heard     time.Time
	restarted time.Time
	connected time.Time
	aborted   string
}

// failedRebalance is a rebalance that has failed because of a replication.
type failedRebalance struct {
	id             string
	link           dcp.Replication
	started, ended time.Time
}

// crashDelay is how long after a rebalance's end the event of the crash that ended it may arrive.
// A move can learn of a crash first, from the answer to one of its commands.
const crashDelay = 5 * time.Second

// failureOf returns nil unless the rebalance has failed because of a replication.
func failureOf(report cluster.Report) *failedRebalance {
	in, hasBucket := errors.AsType[*cluster.RebalanceError](report.Err)
	of, hasLink := errors.AsType[*dcp.ReplicationError](report.Err)
	if !hasBucket || !hasLink {
		return nil
	}
	link := dcp.Replication{Bucket: in.Bucket, Producer: of.Producer, Consumer: of.Consumer, Conn: of.Conn}
	return &failedRebalance{report.ID, link, report.Started, report.Ended}
}

// RecordReplication records an event of a replication.
func (r *Recent) RecordReplication(event dcp.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch e := event.(type) {
	case dcp.ReplicationCrashed:
		r.crashes = tail(append(r.crashes, &heardCrash{ReplicationCrashed: e, heard: time.Now()}), shownCrashes)
		r.blame()
	case dcp.ConsumerStarted:
		for _, c := range r.crashes {
			if c.Link == e.Link && c.restarted.IsZero() {
				c.restarted = e.At
			}
		}
	case dcp.ReplicationUp:
		for _, c := range r.crashes {
			if c.Link == e.Link && c.connected.IsZero() {
				c.connected = e.At
			}
		}
	}
}

// blame marks the crash that explains r.failure, if that crash is known yet.
func (r *Recent) blame() {
	f := r.failure
	if f == nil {
		return
	}
	for _, c := range r.crashes {
		if c.Link == f.link && !c.heard.Before(f.started) && c.heard.Sub(f.ended) < crashDelay {
			c.aborted, r.failure = f.id, nil
			return
		}
	}
}

// lastCrashes returns the recent crashes, newest first.
func (r *Recent) lastCrashes() []crash {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := []crash{}
	for _, e := range slices.Backward(r.crashes) {
		c := crash{
			At: e.At, Bucket: e.Bucket, Producer: e.Producer, Consumer: e.Consumer, Cause: cluster.Causes(e.Reason), Flight: []string{},
			Restarted: e.restarted, Connected: e.connected, Aborted: e.aborted,
		}
		if recorded, ok := errors.AsType[*dcp.CrashError](e.Reason); ok {
			for _, event := range recorded.Flight {
				c.Flight = append(c.Flight, event.String())
			}
		}
		all = append(all, c)
	}
	return all
}
