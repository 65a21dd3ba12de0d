package nodeagent

import (
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
)

// save answers a wire.SaveRequest.
func (h *Host) save(ctx context.Context, _ string, what workercmd.Save) (any, error) {
	folder := ""
	if h.State != "" {
		folder = filepath.Join(filepath.Dir(h.State), "diverged")
	}
	return backup.SaveDiverged(ctx, h.Own(), folder, what)
}

// demote answers a [wire.DemoteRequest].
func (h *Host) demote(ctx context.Context, bucket string, args json.RawMessage) (any, error) {
	var order wire.Demote
	if err := json.Unmarshal(args, &order); err != nil {
		return nil, err
	}
	if err := h.fence.forget(ctx, bucket, order.VBuckets); err != nil {
		return nil, err
	}
	done, err := h.pool.Demote(ctx, bucket, h.Node, order.VBuckets, order.Wait)
	return wire.Demoted(done), err
}

// answerStop handles a [wire.HandoverRequest].
func (h *Host) answerStop(_ context.Context, _ string, a handover.Answer) (any, error) {
	return struct{}{}, h.stops.Deliver(a)
}

// treeLimit is how long the agent waits for its supervisors when it describes its supervision tree.
// The manager's timeout is longer, so the manager still gets a reply, which shows the supervisor
// that hangs.
const treeLimit = time.Second

// describe answers a [wire.TreeRequest].
func (h *Host) describe(ctx context.Context, _ string, _ json.RawMessage) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, treeLimit)
	defer cancel()
	root, err := supervisor.Tree(ctx, h.root)
	return wire.EncodeTree(root, h.Errors), err
}

// users handles a manager's requests to set the application users on the engine. It applies one
// request at a time. If a sender's requests arrive out of order, it refuses the outdated one.
type users struct {
	apply func(ctx context.Context, passwords, privileges []byte) error
	// lock guards the other fields, which identify the newest request.
	lock     chan struct{}
	sender   string
	revision uint64
}

// set answers a [wire.UsersRequest].
func (u *users) set(ctx context.Context, _ string, given wire.Users) (any, error) {
	if u.apply == nil {
		return wire.UsersSet{Unmanaged: true}, nil
	}
	select {
	case u.lock <- struct{}{}:
		defer func() { <-u.lock }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if given.Sender == u.sender && given.Revision < u.revision {
		return nil, errOutdatedUsers
	}
	u.sender, u.revision = given.Sender, given.Revision
	return wire.UsersSet{}, u.apply(ctx, given.Hashes, given.Privileges)
}

var errOutdatedUsers = errors.New("the agent already has a newer list of users")
