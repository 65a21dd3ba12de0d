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
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// engines ends connections in the consumer's engine and looks for connections on other nodes. Its
// methods block on the network, so the manager's process must not call them from its mailbox.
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

// hasConnection reports whether node has a DCP connection with the given name. A node that doesn't
// answer is probably restarting, so it is assumed that no other manager is competing for the name.
func (e engines) hasConnection(ctx context.Context, node, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, e.opts.Limits.Connect)
	defer cancel()
	connections, err := e.connections(ctx, node)
	if err != nil {
		e.log.Info("rival_not_sought", "name", name, "node", node, "err", err)
	}
	return slices.ContainsFunc(connections, func(d kv.DCPConnection) bool { return d.Name == name })
}

// admits asks node whether it accepts client traffic. A node that doesn't answer is probably
// restarting.
func (e engines) admits(ctx context.Context, node string) bool {
	ctx, cancel := context.WithTimeout(ctx, e.opts.Limits.Connect)
	defer cancel()
	client, err := e.connect(ctx, node)
	if err != nil {
		return false
	}
	defer client.Close()
	shut := false
	err = client.Stats(ctx, "", func(key, value string) {
		shut = shut || (key == "ep_degraded_mode" && value != "false" && value != "0")
	})
	var refused mcbp.Status
	return !shut && (err == nil || errors.As(err, &refused))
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
	// After expel has replaced the old connections, it polls the engine until none is left. If some
	// are still there after expelPolls polls, it replaces them again. It doesn't do that at once,
	// because the engine briefly lists our own replacements too, and they look like the old ones.
	expelPolls = 10
	expelPause = 50 * time.Millisecond
)

// expel ends the engine's streams to the given consumers, by opening new connections with the same
// names. That closes the old connections, but the engine may keep listing them for minutes if their
// peers don't read.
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

// replace opens a producer connection with the given name and closes it again. It avoids a consumer
// connection, which would make the engine end streams while holding the lock on its list of
// connections.
func (e engines) replace(ctx context.Context, name string) error {
	endpoint, err := endpointOf(e.opts.Endpoints, e.opts.Consumer, e.opts.Limits)
	if err != nil {
		return err
	}
	conn, err := kv.OpenDCP(ctx, endpoint, kv.DCPOpen{Bucket: e.opts.Bucket, Name: name, Role: kv.Producer})
	if err != nil {
		return err
	}
	kv.Abort(conn)
	return nil
}
