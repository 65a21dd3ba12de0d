package move

import (
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Verify selects how the new copies are compared with the active before the switch.
type Verify uint8

const (
	VerifyNothing Verify = iota
	// VerifySeqnos compares the branch of history and the seqno.
	VerifySeqnos
	// VerifyData compares digests of the documents too, if both nodes offer them.
	VerifyData
)

// comparison compares the new copies with the active. Writes continue meanwhile, so two digests
// only count if both were taken at the same seqno. If that doesn't happen within [verifyRounds]
// rounds, it is enough that a copy has the active's branch, and has reached the seqno that the
// active had in the first round.
type comparison struct {
	// The field data means that the copies are also compared by digests of their documents, and not
	// only by their seqnos and failover UUIDs.
	data   bool
	round  int
	active workercmd.Digest
	// least is the active's seqno in the first round: the copies must reach it.
	least uint64
	// again means that another round is needed.
	again bool
}

const (
	verifyRounds     = 20
	verifyRoundPause = 50 * time.Millisecond
)

// begin starts a round with the active's digest, which the copies are then compared with.
func (c *comparison) begin(active workercmd.Digest) {
	c.round++
	if c.round == 1 {
		c.least = active.High
	}
	c.active, c.again = active, false
}

// differs returns how a copy differs from the active, or "" if no difference is found. If that
// can't be decided yet, it asks for another round.
func (c *comparison) differs(replica workercmd.Digest) (how string) {
	if c.active.UUID != replica.UUID {
		return fmt.Sprintf("its history has UUID %x, not %x", replica.UUID, c.active.UUID)
	}
	digests := c.active.Digest != "" && replica.Digest != ""
	level := c.active.High == replica.High && !replica.Inside
	last := c.round >= verifyRounds
	switch {
	case level && digests && c.active.Digest != replica.Digest:
		return fmt.Sprintf("at seqno %d its documents have the digest %s, not %s", c.active.High, replica.Digest, c.active.Digest)
	case level:
	case digests && !last:
		c.again = true
	case replica.High >= c.least:
	case !last:
		c.again = true
	default:
		return fmt.Sprintf("it has seqno %d, not %d", replica.High, c.least)
	}
	return ""
}
