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
	// VerifySeqnos checks that each copy in the new chain has the active's failover UUID, and has
	// reached its seqno.
	VerifySeqnos
	// VerifyData compares digests of the documents too, if both nodes offer them.
	VerifyData
)

// comparison checks that the copies in the new chain match the active. With [VerifyData], it
// compares digests of their documents.
//
// Clients keep writing meanwhile, and digests are only comparable if they were taken at the same
// seqno. So the comparison is tried up to [verifyRounds] times. If the seqnos never coincide, or
// there are no digests, a weaker check is enough: each copy must have the active's failover UUID,
// and must have reached the seqno that the active had in the first round.
type comparison struct {
	// data is true if digests of the documents are compared too, and not only seqnos and failover
	// UUIDs.
	data   bool
	round  int
	active workercmd.Digest
	// least is the active's seqno at the first attempt to compare. The copies must reach it.
	least uint64
	// again means that another round is needed.
	again bool
}

const (
	verifyRounds     = 20
	verifyRoundPause = 50 * time.Millisecond
)

// begin starts a new round of the comparison. It records the active's digest, against which the
// other copies' digests are checked in this round.
func (c *comparison) begin(active workercmd.Digest) {
	c.round++
	if c.round == 1 {
		c.least = active.High
	}
	c.active, c.again = active, false
}

// differs describes how a copy differs from the active, or returns "" if it finds no difference. If
// the two digests aren't comparable yet, it also sets c.again to request another round.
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
