// Package standalone lets clients use an embedded node that has no cluster manager: it publishes
// the node's maps, and answers the HTTP requests that client libraries send to a manager. A manager
// can take the node over at any time.
package standalone

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Options configure a [Server].
type Options struct {
	Node *kvnode.Node
	// Buckets are created unless they exist.
	Buckets []Bucket
	// Listen is the address for HTTP.
	Listen string
	// TLS is the node's TLS configuration.
	TLS *tls.Config
	// Accepts reports whether the node would accept a login.
	Accepts func(user, password string) bool
	// Forbids reports whether the authenticated user is forbidden to change the
	// collections of bucket.
	Forbids func(bucket string) bool
	Log     *slog.Logger
}

// Bucket is a bucket to serve.
type Bucket struct {
	Name     string
	VBuckets int
	// Quota is the bucket's memory quota in bytes; 0 leaves it unchanged.
	Quota int64
}

// Server answers HTTP requests until it is closed.
type Server struct {
	options Options
	http    *mgmt.Server
	addr    *net.TCPAddr
}

// Start begins to answer HTTP requests. Clients get no maps until [Server.Serve] is called.
func Start(o Options) (*Server, error) {
	listener, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", o.Listen)
	if err != nil {
		return nil, err
	}
	host, _, _ := net.SplitHostPort(o.Listen)
	if !loopback.Is(o.Listen) {
		host = mgmt.AnyHost // other machines may know this one by any name
	}
	server := mgmt.Start(listener, o.TLS, []string{host}, source{o}, o.Log)
	return &Server{options: o, addr: listener.Addr().(*net.TCPAddr), http: server}, nil
}

// Addr is the address for HTTP.
func (s *Server) Addr() string { return s.addr.String() }

// Close ends all requests.
func (s *Server) Close() error { return s.http.Close() }

// Serve creates the buckets and publishes their maps. Call it after each start of the node. It
// returns the buckets that were skipped because a manager uses them.
func (s *Server) Serve(ctx context.Context) (managed []string, err error) {
	node := s.options.Node
	_, port, _ := net.SplitHostPort(node.Addr())
	number, err := strconv.Atoi(port)
	if err != nil {
		return nil, err
	}
	advertised := publish.StandaloneNode{
		Name: node.Name(), Port: number, Management: s.addr.Port, TLS: s.options.TLS != nil,
		Features: node.Features(), Revision: time.Now().UnixMilli(),
	}
	var served []string
	for _, b := range s.options.Buckets {
		err := s.serve(ctx, advertised, b)
		switch {
		case errors.Is(err, kvnode.ErrManaged):
			managed = append(managed, b.Name)
		case err != nil:
			return managed, err
		default:
			served = append(served, b.Name)
		}
	}
	if len(served) == 0 {
		return managed, nil
	}
	list, err := advertised.List(served)
	if err != nil {
		return managed, err
	}
	if err := node.TellAlone(publish.NodeList, advertised.Revision, list); err != nil && !errors.Is(err, kvnode.ErrManaged) {
		return managed, err
	}
	return managed, nil
}

func (s *Server) serve(ctx context.Context, advertised publish.StandaloneNode, b Bucket) error {
	uuid, err := s.options.Node.ServeAlone(ctx, b.Name, b.VBuckets)
	if err != nil {
		return err
	}
	if b.Quota > 0 {
		if err := s.options.Node.SetQuota(b.Name, b.Quota); err != nil {
			return err
		}
	}
	text, err := advertised.Bucket(b.Name, uuid, b.VBuckets)
	if err != nil {
		return err
	}
	return s.options.Node.TellAlone(b.Name, advertised.Revision, text)
}

// source serves the node's current maps to clients. It keeps working if the node later joins a
// managed cluster, because clients may still use this server.
type source struct{ Options }

func (s source) ClientMap(_ context.Context, bucket string) ([]byte, error) {
	config := s.Node.ClusterConfig(bucket)
	if config == nil {
		return nil, fmt.Errorf("bucket %q: %w", bucket, store.ErrNotFound)
	}
	return config, nil
}

func (s source) Buckets(context.Context) ([]string, error) { return s.Node.Buckets(), nil }

func (s source) Engines(_ context.Context, bucket string) ([]mgmt.Engine, error) {
	return []mgmt.Engine{{Addr: s.Node.Addr(), Name: s.Node.Name(), Stats: s.Node.Statistics(bucket)}}, nil
}

// watchInterval is how often the node is polled on behalf of clients that are waiting for changes
// to a bucket's map.
const watchInterval = time.Second

func (s source) Watch(ctx context.Context, _ string) (<-chan store.Change, error) {
	changes := make(chan store.Change)
	go func() {
		defer close(changes)
		ticker := time.NewTicker(watchInterval)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
			case <-ctx.Done():
				return
			}
			select {
			case changes <- store.Change{}:
			case <-ctx.Done():
				return
			}
		}
	}()
	return changes, nil
}

func (s source) Login(_ context.Context, user, password, bucket string) error {
	switch {
	case !s.Accepts(user, password):
		return mgmt.ErrUnknownUser
	case bucket != "" && s.Node.VBuckets(bucket) == 0:
		return mgmt.ErrNoAccess
	}
	return nil
}

// Manifest implements [mgmt.Collections], as do the two methods after it.
func (s source) Manifest(_ context.Context, bucket string) (collections.Manifest, error) {
	text, ok := s.Node.Manifest(bucket)
	if !ok {
		return collections.Manifest{}, fmt.Errorf("bucket %q: %w", bucket, store.ErrNotFound)
	}
	return collections.Parse(text)
}

// Change edits the bucket's manifest. Concurrent calls need no lock: if two calls edit the same
// version of the manifest, the node accepts only one of the results. The call that loses the race
// reads the manifest again and retries.
func (s source) Change(ctx context.Context, bucket string, edit collections.Edit) (uid uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, collections.ChangeTimeout)
	defer cancel()
	var refusal error
	for ctx.Err() == nil {
		current, err := s.Manifest(ctx, bucket)
		if err != nil {
			return 0, err
		} else if refusal != nil && current.UID == uid {
			return 0, &collections.RefusedError{Reason: refusal.Error()}
		}
		uid = current.UID
		next := current.Successor()
		if err := edit(&next); err != nil || next.HasContentsOf(current) {
			return uid, err
		}
		if refusal = s.Node.SetManifest(bucket, next.Text()); !errors.Is(refusal, mcbp.StatusManifestAhead) {
			return next.UID, refusal
		}
	}
	return 0, context.Cause(ctx)
}

var errAskTheManager = errors.New("this bucket belongs to a cluster: make the change through the cluster's manager")

func (s source) MayChange(_ context.Context, _, _, bucket string, _ mgmt.Author) error {
	if !publish.Parse(s.Node.ClusterConfig(bucket), bucket).Standalone {
		return errAskTheManager
	}
	if s.Forbids != nil && s.Forbids(bucket) {
		return mgmt.ErrNoAccess
	}
	return nil
}
