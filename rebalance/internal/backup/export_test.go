package backup

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// The tests with a cluster are in a package of their own, because the manager imports this one.
var (
	ErrReplaced   = errReplaced
	ErrFailedOver = errFailedOver
)

const IndexName = indexName

// SetUUID changes the bucket UUID of a finished backup.
func SetUUID(dir, uuid string) error {
	x, err := load(dir)
	if err != nil {
		return err
	}
	x.UUID = uuid
	return complete(dir, x)
}

// Reconnect opens a restore's connection to the node of vbucket 0, calls between, and then opens
// another one with the same map.
func Reconnect(ctx context.Context, a Access, between func(addr string)) error {
	b, err := connect(ctx, a, false)
	if err != nil {
		return err
	}
	defer b.routes.Close()
	m, err := b.routes.Map(ctx)
	if err != nil {
		return err
	}
	addr, _ := m.Active(0)
	first, second := writeConnections{}, writeConnections{}
	defer first.close()
	defer second.close()
	if err := first.connect(ctx, b, m, addr); err != nil {
		return err
	}
	between(addr)
	return second.connect(ctx, b, m, addr)
}

// OnDisk returns the schedule for a file system that measure describes.
func (s Schedule) OnDisk(measure func() hoststat.Space) Schedule {
	s.measure = measure
	return s
}
