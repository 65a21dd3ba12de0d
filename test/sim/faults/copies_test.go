package faults

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/testdata/bridge"
)

// Copies with equal seqnos can have different documents. So this file reads every copy in the map,
// and compares it with the ledger.

// checkCopies needs all machines to work, and the clients to have stopped. It tries again while
// replicas may be catching up.
func (w *world) checkCopies() {
	for _, b := range w.buckets {
		complaints := w.compareCopies(b.Name)
		for pause := time.Second; len(complaints) > 0 && pause < catchUpTime; pause *= 2 {
			elapse(pause)
			complaints = w.compareCopies(b.Name)
		}
		for why, examples := range complaints {
			slices.Sort(examples)
			first := strings.Join(examples[:min(len(examples), 4)], "\n")
			w.t.Errorf("wrong copy of %s: %s (%d times):\n%s", b.Name, why, len(examples), first)
		}
		w.counts.claims.add("all copies of a bucket match the ledger")
	}
}

// compareCopies returns the cases of each kind of difference. Where the ledger allows several
// versions, or doesn't follow a document, the copies must still agree with each other.
func (w *world) compareCopies(bucket string) map[string][]string {
	copies, err := w.readCopies(bucket)
	if err != nil {
		return map[string][]string{"it can't be read": {err.Error()}}
	}
	complaints := map[string][]string{}
	rules := w.ledger.rules[bucket]
	for _, at := range vbucketsOf(bucket) {
		chain := w.chainOf(at)
		history := map[documentID][]version{}
		for _, documents := range copies[at] {
			for id := range documents {
				history[id] = nil
			}
		}
		maps.Copy(history, w.ledger.versionsIn(at))
		maps.DeleteFunc(history, func(id documentID, _ []version) bool { return rules.collections[id.collection] == nil })
		for id, versions := range history {
			possible := w.ledger.possible(at, versions)
			name := rules.collections[id.collection].name
			active := copies[at][chain.Active()][id]
			for _, node := range chain.Members() {
				found := copies[at][node][id]
				complain := func(why string, wanted document) {
					complaints[why] = append(complaints[why], fmt.Sprintf("%s.%s in vb %d %q, written at %s: %s has %v, not %v",
						name, id.key, at.vb, chain, possible[0].sent.Format(time.TimeOnly), node, found, wanted))
				}
				if why := rules.mismatch(id, found, possible); versions != nil && why != "" {
					complain(why, possible[0].document)
				} else if found.content() != active.content() || (found.expiry != active.expiry && !rules.wasLimited(id.collection)) {
					complain("a replica differs from its active", active)
				}
			}
		}
	}
	return complaints
}

// documents are those of one copy.
type documents map[documentID]document

// readCopies returns the copies of each vbucket, by node.
func (w *world) readCopies(bucket string) (map[vbucket]map[string]documents, error) {
	copies := map[vbucket]map[string]documents{}
	hosted := map[string][]uint16{}
	for _, at := range vbucketsOf(bucket) {
		copies[at] = map[string]documents{}
		for _, node := range w.chainOf(at).Members() {
			hosted[node] = append(hosted[node], at.vb)
		}
	}
	for node, vbs := range hosted {
		read, err := w.readNode(node, bucket, vbs)
		if err != nil {
			return nil, fmt.Errorf("on %s: %w", node, err)
		}
		for vb, documents := range read {
			copies[vbucket{bucket, vb}][node] = documents
		}
	}
	return copies, nil
}

func (w *world) readNode(node, bucket string, vbs []uint16) (map[uint16]documents, error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), clientTimeout)
	defer cancel()
	conn, err := kv.OpenDCP(ctx, w.observe(node), kv.DCPOpen{Bucket: bucket, Name: "ledger", Role: kv.Producer, WithoutSnappy: true})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	reader := bridge.NewStreamReader(conn)
	reader.Timeout = clientTimeout
	read := map[uint16]documents{}
	for _, vb := range vbs {
		read[vb] = documents{}
		for frame, err := range reader.Stream(mcbp.StreamRequest{VBucket: vb, Flags: mcbp.StreamFlagToLatest, End: mcbp.EndSeqnoForever}) {
			if err == nil {
				err = read[vb].apply(frame)
			}
			if err != nil {
				return nil, fmt.Errorf("vb %d: %w", vb, err)
			}
		}
	}
	return read, nil
}

// apply enters a frame of a stream.
func (d documents) apply(frame mcbp.Frame) error {
	found := document{presence: tombstone}
	switch frame.Opcode() {
	case mcbp.OpDCPMutation:
		m, err := mcbp.ParseMutation(frame)
		if err != nil {
			return err
		}
		found = document{presence: live, value: string(m.Value), datatype: m.Datatype, flags: m.Flags, expiry: m.Expiration}
	case mcbp.OpDCPDeletion, mcbp.OpDCPExpiration:
	default:
		return nil
	}
	collection, key, err := mcbp.SplitCollection(frame.Key())
	d[documentID{collection, string(key)}] = found
	return err
}
