package page

import (
	"cmp"
	"fmt"
	"os/user"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// notableEvents keeps the latest events, but skips the twenty or so events of each successful move,
// which would push out all others within a second.
type notableEvents struct {
	last   uint64
	events []sentence
}

// A sentence is an event, formatted for the manager's web page.
type sentence struct {
	At    time.Time `json:"at"`
	Text  string    `json:"text"`
	Cause []string  `json:"cause,omitempty"`
	// More counts the later events that were merged into this sentence, and Last is the time of the
	// latest event.
	More int       `json:"more,omitempty"`
	Last time.Time `json:"last"`
	kind string
	// repeats is as in [isRepetitive].
	repeats bool
}

const shownEvents = 100

// add processes new events from the manager's event log. It skips routine events, and returns the
// updated list of recent events for the page, oldest first.
func (n *notableEvents) add(events []cluster.LoggedEvent) []sentence {
	for _, e := range events {
		n.last = e.Seq
		routine := (e.HasVB && len(e.Cause) == 0 && !strings.HasPrefix(e.Type, "dcpStream")) || e.Type == "dcpReplicatorStart"
		if !routine && !n.fold(e) {
			n.events = append(n.events, sentence{
				At: e.At, Last: e.At, Text: sentenceOf(e), Cause: e.Cause, kind: e.Type, repeats: isRepetitive(e),
			})
		}
	}
	n.events = append([]sentence{}, tail(n.events, shownEvents)...)
	return slices.Clone(n.events)
}

// isRepetitive reports whether an event is of a kind that recurs for as long as a node is dead.
// Those are the events of replications, and the runs of a janitor that can repair nothing.
func isRepetitive(e cluster.LoggedEvent) bool {
	return strings.HasPrefix(e.Type, "dcp") || (e.Type == "janitorRun" && e.Count == 0 && len(e.Cause) > 0)
}

// fold keeps repetitive events from burying their cause. If an entry already says the same as e,
// and only repetitive events have followed it, fold counts e in that entry and returns true.
func (n *notableEvents) fold(e cluster.LoggedEvent) bool {
	if !isRepetitive(e) {
		return false
	}
	for i, before := range slices.Backward(n.events) {
		if !before.repeats {
			break
		}
		if before.covers(e) {
			n.events[i].More++
			n.events[i].Last = e.At
			return true
		}
	}
	return false
}

// covers reports whether s can stand for the repetitive event e too. The janitor must have met the
// same problem. Each replication has a cause of its own, so it is enough that their events follow
// each other closely.
func (s sentence) covers(e cluster.LoggedEvent) bool {
	if s.kind != e.Type {
		return false
	}
	if e.Type == "janitorRun" {
		return slices.Equal(s.Cause, e.Cause)
	}
	return (len(s.Cause) > 0) == (len(e.Cause) > 0) && e.At.Sub(s.Last) <= time.Minute
}

// sentences maps each event type to a template. A part in brackets is omitted if its
// field is empty.
var sentences = map[string]string{
	"agentStateChanged":      "The agent of {node} is {state}[: {reason}]",
	"audit":                  "{who} asked for {what}[: {reason}]",
	"autoFailoverDecided":    "Automatic failover decision for {nodes}[: refused, {state}][: {reason}]",
	"bucketFailoverEnded":    "The failover of {bucket} has ended: {reason}",
	"bucketRebalanceEnded":   "The rebalance of {bucket} has ended",
	"bucketRebalanceStarted": "The rebalance of {bucket} has started",
	"createBucket":           "Bucket {bucket} was created",
	"dcpReplicatorTerminate": "The replication of {bucket} from {producer} to {node} has ended[: {reason}]",
	"dcpReplicatorUp":        "The replication of {bucket} from {producer} to {node} is up",
	"dcpStreamEnd":           "{producer} has ended the stream of {bucket} vb {vb} to {node}[: {reason}]",
	"dcpStreamHeld":          "The stream of {bucket} vb {vb} to {node} is held, because the copy would be rolled back[: {reason}]",
	"dcpStreamLost":          "The stream of {bucket} vb {vb} from {producer} to {node} was lost[: {reason}]",
	"deleteBucket":           "Bucket {bucket} was deleted",
	"editBucket":             "Bucket {bucket} was changed: {reason}",
	"failover":               "The failover of {nodes} has ended",
	"failoverStarted":        "The failover of {nodes} has started[, requested by {who}][: {reason}]",
	"filesCompacted":         "Files of {bucket} on {node} were compacted: {reason}",
	"flushBucket":            "Bucket {bucket} was flushed",
	"janitorRun":             "The janitor has run ({reason}); changes: {count}",
	"maintenanceEnded":       "The maintenance window has ended",
	"maintenanceStarted":     "A maintenance window has started, {what}[, requested by {who}][: {reason}]",
	"nodeStateChanged":       "{node} is {state}[: {reason}]",
	"rebalanceAccepted":      "A rebalance was accepted[, requested by {who}][: {reason}]",
	"rebalanceEnd":           "The rebalance has ended: {reason}; moves: {count}",
	"rebalanceStart":         "The rebalance has started",
	"rebalanceStuck":         "The rebalance is making no progress: {reason}",
	"rebalanceUnstuck":       "The rebalance is making progress again",
	"resetFastForwardMap":    "The fast-forward map of {bucket} was withdrawn from clients",
	"updateFastForwardMap":   "The fast-forward map of {bucket} was published to clients",
	"vbucketMoverTerminate":  "The move of {bucket} vb {vb} was not completed",
}

var placeholder = regexp.MustCompile(`\[([^{]*)\{(\w+)\}\]|\{(\w+)\}`)

func sentenceOf(e cluster.LoggedEvent) string {
	fields := map[string]string{
		"bucket": e.Bucket, "vb": fmt.Sprint(e.VB), "node": e.Node, "producer": e.Producer, "nodes": strings.Join(e.Nodes, ", "),
		"state": e.State, "reason": e.Reason, "count": fmt.Sprint(e.Count), "who": displayUser(e.Who), "what": e.What,
	}
	return placeholder.ReplaceAllStringFunc(cmp.Or(sentences[e.Type], e.Type+"[ in {bucket}][: {reason}]"), func(match string) string {
		parts := placeholder.FindStringSubmatch(match)
		if value := fields[parts[2]+parts[3]]; value != "" {
			return parts[1] + value
		}
		return ""
	})
}

// displayUser replaces a caller's description such as "uid 0" with the name of that user. A unix
// socket only reveals the caller's user ID, not the name.
func displayUser(who string) string {
	if id, ok := strings.CutPrefix(who, "uid "); ok {
		if u, err := user.LookupId(id); err == nil {
			return u.Username
		}
	}
	return who
}
