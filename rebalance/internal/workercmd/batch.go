package workercmd

import (
	"errors"
	"fmt"
	"time"
)

// Batch carries the commands of many moves to a worker in one request, because a request costs more
// than most commands. Each command runs, succeeds and fails as if it had been sent on its own.
//
// The answer is [Results]. It comes when all commands have ended, but a slow command doesn't hold
// up the results of the others for longer than Patience. To get the remaining results, send a Batch
// with the same ID and no orders.
//
// Two batches may overtake each other. So don't send a change to a vbucket before the result of the
// previous one has arrived.
type Batch struct {
	// Epoch is as in [Token]. A worker forgets its batches when another epoch begins.
	Epoch uint64
	// ID must be unique within the epoch.
	ID       int
	Orders   []Order
	Patience time.Duration
}

// MaxOrders limits the orders in a [Batch].
const MaxOrders = 256

// Order is a command in a [Batch].
type Order struct {
	Command Command
	// Follows means that the command only starts once the previous order has succeeded. That saves
	// a round trip between two steps of a move.
	Follows bool
}

// Results is the answer to a [Batch]. It has at least one result, and none that was in an earlier
// answer.
type Results []Result

// Result is the outcome of an [Order].
type Result struct {
	// Order is the order's index in its batch.
	Order int
	Answer
	// Dropped means that the command wasn't carried out, and may be sent again. Either the previous
	// order has failed, or the manager's session with the agent had ended.
	Dropped bool
}

// ErrNoBatches is the answer to a [Batch] from an agent with release 1.4. Such an agent needs each
// command on its own.
var ErrNoBatches = errors.New("the agent takes no batches")

func (c Batch) String() string { return fmt.Sprintf("batch of %d commands", len(c.Orders)) }
