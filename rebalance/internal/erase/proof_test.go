package erase

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/store"
)

func TestTheAgeOfCopiesIsOnlyJudgedByEvidence(t *testing.T) {
	erasure := store.Erasure{Branches: branches{0: {10}, 1: {11}}, Outside: []string{"out"}, Unrelated: []string{"behind"}}
	for name, c := range map[string]struct {
		node    string
		logs    branches
		isEmpty bool
		admits  bool
		want    age
	}{
		"untouched":                         {logs: branches{0: {10}, 1: {11}}, want: older},
		"crashed since":                     {logs: branches{0: {30, 10}}, want: older},
		"partly erased":                     {logs: branches{0: {20}, 1: {11}}, want: older},
		"erased, and not yet admitted":      {logs: branches{0: {20}}, isEmpty: true, want: older},
		"erased, and waiting for documents": {logs: branches{0: {20}}, isEmpty: true, admits: true, want: newer},
		"filled again":                      {logs: branches{0: {20}, 1: {21}}, want: newer},
		"a vbucket without a branch":        {logs: branches{0: {20}, 2: {22}}, want: unknown},
		"an engine that reports no logs":    {logs: branches{0: nil}, want: unknown},
		"failed over":                       {node: "out", logs: branches{0: {20}}, want: unknown},
		"failed over, with a branch":        {node: "out", logs: branches{0: {10}}, want: older},
		"behind by two flushes":             {node: "behind", logs: branches{0: {5}}, want: unknown},
	} {
		h := holdings{
			copies: map[uint16]kv.VBucketInfo{}, branches: c.logs,
			Admits: c.admits,
		}
		for vb := range c.logs {
			h.copies[vb] = kv.VBucketInfo{HighSeqno: 7}
			if c.isEmpty {
				h.copies[vb] = kv.VBucketInfo{}
			}
		}
		assert.Equal(t, c.want, ageOf(h, erasure, c.node), name)
	}
}
