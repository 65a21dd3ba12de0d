package dcp

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// engines makes the manager's direct requests to KV engines, outside any replication. Its methods
// block on the network, so the manager's process must not call them from a callback.
type engines struct {
	opts Options
	log  *slog.Logger
}

func (e engines) fenceLimit() time.Duration { return e.opts.Limits.fenceTime() }

// nuke opens and closes a consumer connection with the given name, which makes the engine close any
// existing connection with that name.
func (e engines) nuke(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, e.fenceLimit())
	defer cancel()
	endpoint, err := endpointOf(e.opts.Endpoints, e.opts.Consumer, e.opts.Limits)
	if err != nil {
		return err
	}
	return kv.Nuke(ctx, endpoint, e.opts.Bucket, name)
}

// nukeAll calls nuke for every replication connection in the consumer's engine except those named
// in keep, and returns how many it closed.
func (e engines) nukeAll(ctx context.Context, keep []string) (ended int, err error) {
	ctx, cancel := context.WithTimeout(ctx, e.fenceLimit())
	defer cancel()
	connections, err := e.connections(ctx, e.opts.Consumer)
	if err != nil {
		return 0, err
	}
	for _, connection := range connections {
		name := connection.Name
		if connection.Type != RoleConsumer || !strings.HasPrefix(name, namePrefix) || slices.Contains(keep, name) {
			continue
		}
		if err := e.nuke(ctx, name); err != nil {
			return ended, err
		}
		ended++
		e.log.Info("leftover_nuked", "name", name)
	}
	return ended, nil
}

// hasConnection reports whether a node has a DCP connection with the given name. It is used to find
// out whether another manager has taken that name. If the node doesn't answer, the result is false,
// because the node is probably just restarting.
func (e engines) hasConnection(ctx context.Context, node, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, e.opts.Limits.Connect)
	defer cancel()
	connections, err := e.connections(ctx, node)
	if err != nil {
		e.log.Info("rival_not_sought", "name", name, "node", node, "err", err)
	}
	return slices.ContainsFunc(connections, func(d kv.DCPConnection) bool { return d.Name == name })
}

// admits reports whether a node accepts client traffic. If the node doesn't answer, the result is
// false, because the node is probably restarting.
func (e engines) admits(ctx context.Context, node string) bool {
	ctx, cancel := context.WithTimeout(ctx, e.opts.Limits.Connect)
	defer cancel()
	client, err := e.connect(ctx, node)
	if err != nil {
		return false
	}
	defer client.Close()
	stats, err := stat.Read(ctx, client, "", stat.Degraded)
	var refused mcbp.Status
	return !stats.RefusesClients() && (err == nil || errors.As(err, &refused))
}

func (e engines) connections(ctx context.Context, node string) ([]kv.DCPConnection, error) {
	client, err := e.connect(ctx, node)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return client.DCPConnections(ctx)
}

func (e engines) connect(ctx context.Context, node string) (*kv.Client, error) {
	endpoint, err := endpointOf(e.opts.Endpoints, node, e.opts.Limits)
	if err != nil {
		return nil, err
	}
	return kv.Connect(ctx, endpoint, e.opts.Bucket)
}

const (
	// ExpelTime is the longest that [Manager.Expel] takes.
	ExpelTime = 5 * time.Second
	// expelPause is the time between two polls in [engines.expel], and expelPolls is the number of
	// polls between its attempts to close connections.
	//
	// Each attempt opens short-lived connections with the same names as its targets. An earlier
	// retry could mistake them for the targets.
	expelPolls = 10
	expelPause = 50 * time.Millisecond
)

// expel implements [Manager.Expel]. It closes this node's DCP connections to the given consumers,
// by opening new connections with the same names. If a consumer isn't reading, the engine may go on
// listing its closed connection for minutes. So expel only waits until no open connection to those
// consumers has a takeover.
func (e engines) expel(ctx context.Context, consumers []string) error {
	client, err := e.connect(ctx, e.opts.Consumer)
	if err != nil {
		return err
	}
	defer client.Close()
	theirs := map[string]bool{}
	for _, consumer := range consumers {
		for conn := range maxConnections {
			theirs[ConnectionName(e.opts.Consumer, consumer, e.opts.Bucket, conn)] = true
		}
	}
	connections, err := client.DCPConnections(ctx)
	if err != nil {
		return err
	}
	unopened := map[string]bool{}
	for _, connection := range connections {
		if theirs[connection.Name] {
			unopened[connection.Name] = true
		}
	}
	for poll := 0; ; poll++ {
		takeovers, err := client.DCPTakeovers(ctx)
		left := slices.Sorted(maps.Keys(unopened))
		for _, name := range slices.Sorted(maps.Keys(takeovers)) {
			if theirs[name] && !unopened[name] {
				left = append(left, name)
			}
		}
		if err == nil && len(left) == 0 {
			return nil
		}
		if err == nil && poll%expelPolls == 0 {
			for _, name := range left {
				if err = e.replace(ctx, name); err != nil {
					break
				}
				delete(unopened, name)
			}
			if err == nil {
				continue
			}
		}
		select {
		case <-time.After(expelPause):
		case <-ctx.Done():
			return &TakeoversLeftError{Names: left, Err: errors.Join(context.Cause(ctx), err)}
		}
	}
}

// replace makes the engine close the DCP connection with the given name, by briefly opening another
// one with that name.
func (e engines) replace(ctx context.Context, name string) error {
	endpoint, err := endpointOf(e.opts.Endpoints, e.opts.Consumer, e.opts.Limits)
	if err != nil {
		return err
	}
	// Open it as a producer. For a consumer, the engine would keep its list of connections locked
	// while it ends the old streams, and so hold up other connections.
	conn, err := kv.OpenDCP(ctx, endpoint, kv.DCPOpen{Bucket: e.opts.Bucket, Name: name, Role: kv.Producer})
	if err != nil {
		return err
	}
	kv.Abort(conn)
	return nil
}
