package repair

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The copy on a had 90 changes in its file, and has 95 now. The one on b has a history of its own
// from 90 on.
func TestUnadmittedCopyIsReplacedOnlyByCopyWithAllDurableWrites(t *testing.T) {
	log := []kv.FailoverEntry{{UUID: 2, Seqno: 90}, {UUID: 1}}
	own := Copy{State: mcbp.VBucketDead, HighSeqno: 95, HighPrepared: 95, UUID: 2, FailoverLog: log, Unadmitted: true, Loaded: 90}
	for name, c := range map[string]struct {
		state                        mcbp.VBucketState
		serves, replaceable, unsaved bool
		replaced                     bool
	}{
		"a replica that a failover could promote":    {state: mcbp.VBucketReplica, replaceable: true, replaced: true},
		"a replica that may lack durable writes":     {state: mcbp.VBucketReplica},
		"an active that serves clients":              {state: mcbp.VBucketActive, serves: true, replaced: true},
		"an active that may be outdated on its disk": {state: mcbp.VBucketActive},
		"the changes can't be saved":                 {state: mcbp.VBucketReplica, replaceable: true, unsaved: true},
	} {
		other := Copy{State: c.state, HighSeqno: 100, HighPrepared: 100, UUID: 1, FailoverLog: log[1:], Serves: c.serves}
		input := Case{Chain: vbmap.Chain{"a", "b"}, Servers: []string{"a", "b"}, Copies: map[string]Copy{"a": own, "b": other}}
		if c.replaceable {
			input.Replaceable = []string{"a"}
		}
		if c.unsaved {
			input.Unsaved = []string{"a"}
		}
		if d := Decide(input); c.replaced {
			assert.Equal(t, []string{"a"}, d.Discarded, name)
			assert.Equal(t, "b", d.Chain.Active(), name)
		} else if assert.NotNil(t, d.Hold, name) {
			assert.Equal(t, Conflict, d.Hold.Why, name)
			assert.ElementsMatch(t, []string{"a", "b"}, d.Hold.Nodes, name)
		}
	}
}

// Neither copy is known to be in sync. The one on a had 90 changes in its file, and has 95 now.
func TestUnadmittedCopyIsReplacedByCopyWithAllItsLoadedChanges(t *testing.T) {
	log := []kv.FailoverEntry{{UUID: 2, Seqno: 90}, {UUID: 1}}
	own := Copy{State: mcbp.VBucketDead, HighSeqno: 95, HighPrepared: 80, UUID: 2, FailoverLog: log, Unadmitted: true, Loaded: 90}
	decide := func(history ...kv.FailoverEntry) Decision {
		other := Copy{State: mcbp.VBucketReplica, HighSeqno: 100, HighPrepared: 100, UUID: history[0].UUID, FailoverLog: history}
		return Decide(Case{Chain: vbmap.Chain{"a", "b"}, Servers: []string{"a", "b"}, Copies: map[string]Copy{"a": own, "b": other}})
	}
	assert.Equal(t, vbmap.Chain{"b", "a"}, decide(log[1]).Chain)
	assert.Equal(t, []string{"a"}, decide(log[1]).Discarded)
	assert.NotNil(t, decide(kv.FailoverEntry{UUID: 3, Seqno: 89}, log[1]).Hold, "b lacks the file's last change")
}
