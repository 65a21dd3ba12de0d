package nodeagent

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// users passes the accounts of applications on to the engine, in order.
type users struct {
	apply func(ctx context.Context, passwords, privileges []byte) error
	// turn guards the other fields, which identify the newest request.
	turn     chan struct{}
	sender   string
	revision uint64
}

// set answers a [wire.UsersRequest].
func (u *users) set(ctx context.Context, _ string, given wire.Users) (any, error) {
	if u.apply == nil {
		return wire.UsersSet{Unmanaged: true}, nil
	}
	select {
	case u.turn <- struct{}{}:
		defer func() { <-u.turn }()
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
