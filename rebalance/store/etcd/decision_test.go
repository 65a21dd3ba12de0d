package etcd

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestEachCommitResponseIsClassified(t *testing.T) {
	const first, unanswered, checking = "first try", "after one without an answer", "asking whether that arrived"
	tries := map[string]attempt{first: {}, unanswered: {unanswered: true}, checking: {unanswered: true, checking: true}}
	for _, c := range []struct {
		try    string
		answer answer
		means  verdict
	}{
		{first, answer{held: true}, written},
		{first, answer{leader: "me", head: "next"}, written},
		{first, answer{leader: "me", head: "other"}, altered},
		{first, answer{leader: "me"}, altered},
		{first, answer{leader: "other", head: "last"}, replaced},
		{first, answer{leader: "other", head: "next"}, replaced},
		{first, answer{}, replaced},
		{first, answer{refused: true}, rejected},
		{first, answer{refused: true, full: true}, check},
		{first, answer{failed: true}, again},

		{unanswered, answer{held: true}, written},
		{unanswered, answer{leader: "me", head: "next"}, written},
		{unanswered, answer{leader: "me", head: "other"}, altered},
		{unanswered, answer{leader: "other", head: "next"}, replaced},
		{unanswered, answer{refused: true}, check},
		{unanswered, answer{failed: true}, again},

		{checking, answer{held: true}, rejected},
		{checking, answer{leader: "me", head: "next"}, written},
		{checking, answer{leader: "me", head: "other"}, altered},
		{checking, answer{leader: "other", head: "next"}, replaced},
		{checking, answer{failed: true}, again},
	} {
		try := tries[c.try]
		try.leader, try.last, try.next = "me", "last", "next"
		assert.Equalf(t, c.means, try.decide(c.answer), "%s: %+v", c.try, c.answer)
	}
}
