package interop

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// ledger knows which versions a document may have. Unlike a history, it needs a single writer for
// each key. In return it judges each read at once, and forgets old changes, so it can run for
// hours.
type ledger struct {
	changes map[string][]ledgerChange
	// mayBeLost reports whether a crash may have undone an acknowledged change.
	mayBeLost func(key string, c ledgerChange) bool
}

type ledgerChange struct {
	// version is [absent] for a deletion.
	version          int64
	called, returned time.Time
	// ambiguous means that the change may be made at any later time, or never.
	ambiguous bool
}

// lossWindow is how long before a crash the manual allows plain writes to be lost.
const lossWindow = 5 * time.Second

func (l *ledger) isCertain(key string, c ledgerChange) bool {
	return !c.ambiguous && !l.mayBeLost(key, c)
}

// add records a change, and forgets the versions that can never come back.
func (l *ledger) add(key string, latest ledgerChange) {
	changes := l.changes[key]
	for i, c := range slices.Backward(changes) {
		if latest.called.Sub(c.returned) > lossWindow && l.isCertain(key, c) {
			changes = slices.Delete(changes, 0, i)
			break
		}
	}
	l.changes[key] = append(changes, latest)
}

// check judges a read. Once a version has been seen, it counts as acknowledged.
func (l *ledger) check(key string, seen ledgerChange) error {
	isExpected := true
	for _, c := range slices.Backward(l.changes[key]) {
		if c.version == seen.version {
			if c.ambiguous || !isExpected {
				l.add(key, seen)
			}
			return nil
		}
		if l.isCertain(key, c) {
			return fmt.Errorf("%s has version %d, but version %d was acknowledged at %s",
				key, seen.version, c.version, c.returned.Format(time.StampMilli))
		}
		isExpected = isExpected && c.ambiguous
	}
	return fmt.Errorf("%s has version %d, which was never written", key, seen.version)
}

func TestTheLedgerOnlyAcceptsPossibleVersions(t *testing.T) {
	// Each step is a verb and a version. "risk" is a write just before a crash.
	for steps, isLegal := range map[string]bool{
		"write 1 read 1 write 0 read 0":       true,
		"write 1 maybe 2 read 1 read 2":       true,
		"write 1 risk 2 risk 3 read 1":        true,
		"write 1 read 2":                      false,
		"write 1 read 0":                      false,
		"write 1 write 2 read 1":              false,
		"write 1 write 0 read 1":              false,
		"write 1 maybe 2 read 2 read 1":       false,
		"write 1 maybe 2 write 3 read 2":      false,
		"write 1 write 2 risk 3 read 1":       false,
		"write 1 risk 2 read 2 read 1 read 2": false,
	} {
		risked := map[time.Time]bool{}
		l := ledger{map[string][]ledgerChange{}, func(_ string, c ledgerChange) bool { return risked[c.called] }}
		var now time.Time
		var err error
		for step := range slices.Chunk(strings.Fields(steps), 2) {
			assert.NoError(t, err, steps)
			now = now.Add(time.Minute)
			risked[now] = step[0] == "risk"
			c := ledgerChange{int64(step[1][0] - '0'), now, now, step[0] == "maybe"}
			if step[0] == "read" {
				err = l.check("key", c)
			} else {
				l.add("key", c)
			}
		}
		assert.Equal(t, isLegal, err == nil, "%s: %v", steps, err)
	}
}
