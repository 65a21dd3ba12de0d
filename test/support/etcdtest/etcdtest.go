// Package etcdtest is an in-memory fake of the parts of etcd that a manager uses, for tests.
package etcdtest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// Server is a single member of etcd.
type Server struct {
	pb.UnimplementedKVServer
	pb.UnimplementedLeaseServer
	pb.UnimplementedMaintenanceServer

	addr string
	grpc *grpc.Server
	done chan struct{}

	mu       sync.Mutex
	revision int64
	entries  map[string]*mvccpb.KeyValue
	leases   map[int64]lease
	identity Identity
	streams  int
}

// Identity is the identity that a server reports.
type Identity struct {
	Cluster uint64
	Version string
	Alarms  []string
	// Secretive refuses to report its status, and Full refuses transactions.
	Secretive, Full bool
}

type lease struct {
	life time.Duration
	end  time.Time
}

// Start starts a server on a free port of this machine. Options may add encryption.
func Start(options ...grpc.ServerOption) (*Server, error) {
	listener, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	s := &Server{
		addr: listener.Addr().String(), grpc: grpc.NewServer(options...), done: make(chan struct{}),
		entries: map[string]*mvccpb.KeyValue{}, leases: map[int64]lease{},
	}
	pb.RegisterKVServer(s.grpc, s)
	pb.RegisterLeaseServer(s.grpc, s)
	pb.RegisterMaintenanceServer(s.grpc, s)
	go func() {
		defer close(s.done)
		_ = s.grpc.Serve(listener) // until Close
	}()
	return s, nil
}

// URL is the server's endpoint, for use without TLS.
func (s *Server) URL() string { return "http://" + s.addr }

// Addr is the host:port of the endpoint.
func (s *Server) Addr() string { return s.addr }

// Close ends the server and all connections.
func (s *Server) Close() {
	s.grpc.Stop()
	<-s.done
}

// Keys returns all keys, sorted.
func (s *Server) Keys() []string {
	defer s.lock()()
	return slices.Sorted(maps.Keys(s.entries))
}

// lock locks the server, and drops expired leases.
func (s *Server) lock() (unlock func()) {
	s.mu.Lock()
	for id, l := range s.leases {
		if time.Now().After(l.end) {
			s.revoke(id)
		}
	}
	return s.mu.Unlock
}

func (s *Server) revoke(id int64) {
	delete(s.leases, id)
	maps.DeleteFunc(s.entries, func(_ string, e *mvccpb.KeyValue) bool { return e.Lease == id })
}

func (s *Server) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{Revision: s.revision, ClusterId: s.identity.Cluster}
}

// Become changes the identity that the server reports.
func (s *Server) Become(identity Identity) {
	defer s.lock()()
	s.identity = identity
}

// Streams counts the streams of renewals so far. A client with a password logs in for each.
func (s *Server) Streams() int {
	defer s.lock()()
	return s.streams
}

// Status implements [pb.MaintenanceServer].
func (s *Server) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	defer s.lock()()
	if s.identity.Secretive {
		return nil, rpctypes.ErrGRPCPermissionDenied
	}
	return &pb.StatusResponse{Header: s.header(), Version: s.identity.Version, Errors: s.identity.Alarms}, nil
}

// Range implements [pb.KVServer].
func (s *Server) Range(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	defer s.lock()()
	return s.find(r), nil
}

func (s *Server) find(r *pb.RangeRequest) *pb.RangeResponse {
	out := &pb.RangeResponse{Header: s.header()}
	for _, key := range slices.Sorted(maps.Keys(s.entries)) {
		k := []byte(key)
		within := bytes.Compare(k, r.Key) >= 0 && bytes.Compare(k, r.RangeEnd) < 0
		if len(r.RangeEnd) == 0 {
			within = bytes.Equal(k, r.Key)
		}
		if within {
			if r.Limit > 0 && int64(len(out.Kvs)) == r.Limit {
				out.More = true
				break
			}
			out.Kvs = append(out.Kvs, s.entries[key])
		}
	}
	out.Count = int64(len(out.Kvs))
	return out
}

// Txn implements [pb.KVServer].
func (s *Server) Txn(_ context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	defer s.lock()()
	if s.identity.Full {
		return nil, rpctypes.ErrGRPCNoSpace
	}
	holds := !slices.ContainsFunc(r.Compare, func(c *pb.Compare) bool { return !s.holds(c) })
	todo := r.Failure
	if holds {
		todo = r.Success
		s.revision++
	}
	out := &pb.TxnResponse{Header: s.header(), Succeeded: holds}
	for _, op := range todo {
		done := &pb.ResponseOp{}
		switch {
		case op.GetRequestPut() != nil:
			put := op.GetRequestPut()
			created := s.revision
			if was := s.entries[string(put.Key)]; was != nil {
				created = was.CreateRevision
			}
			s.entries[string(put.Key)] = &mvccpb.KeyValue{
				Key: put.Key, Value: put.Value, Lease: put.Lease, CreateRevision: created, ModRevision: s.revision,
			}
			done.Response = &pb.ResponseOp_ResponsePut{ResponsePut: &pb.PutResponse{Header: s.header()}}
		case op.GetRequestDeleteRange() != nil:
			delete(s.entries, string(op.GetRequestDeleteRange().Key))
			done.Response = &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: &pb.DeleteRangeResponse{Header: s.header()}}
		default:
			done.Response = &pb.ResponseOp_ResponseRange{ResponseRange: s.find(op.GetRequestRange())}
		}
		out.Responses = append(out.Responses, done)
	}
	return out, nil
}

// holds checks whether a key has a value, or does not exist.
func (s *Server) holds(c *pb.Compare) bool {
	entry := s.entries[string(c.Key)]
	if c.Target == pb.Compare_VALUE {
		return entry != nil && bytes.Equal(entry.Value, c.GetValue())
	}
	return entry == nil && c.Result == pb.Compare_EQUAL
}

// LeaseGrant implements [pb.LeaseServer].
func (s *Server) LeaseGrant(_ context.Context, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	defer s.lock()()
	s.revision++
	life := time.Duration(r.TTL) * time.Second
	s.leases[s.revision] = lease{life, time.Now().Add(life)}
	return &pb.LeaseGrantResponse{Header: s.header(), ID: s.revision, TTL: r.TTL}, nil
}

// LeaseRevoke implements [pb.LeaseServer].
func (s *Server) LeaseRevoke(_ context.Context, r *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	defer s.lock()()
	s.revoke(r.ID)
	return &pb.LeaseRevokeResponse{Header: s.header()}, nil
}

// LeaseKeepAlive implements [pb.LeaseServer].
func (s *Server) LeaseKeepAlive(stream grpc.BidiStreamingServer[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse]) error {
	s.mu.Lock()
	s.streams++
	s.mu.Unlock()
	for {
		r, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = stream.Send(s.renew(r.ID))
		}
		if err != nil {
			return err
		}
	}
}

// renew renews a lease. The answer has no TTL if the lease has expired.
func (s *Server) renew(id int64) *pb.LeaseKeepAliveResponse {
	defer s.lock()()
	l, ok := s.leases[id]
	if ok {
		s.leases[id] = lease{l.life, time.Now().Add(l.life)}
	}
	return &pb.LeaseKeepAliveResponse{Header: s.header(), ID: id, TTL: int64(l.life / time.Second)}
}

// EndLeases ends all leases, as if nobody had renewed them.
func (s *Server) EndLeases() {
	defer s.lock()()
	for id := range s.leases {
		s.revoke(id)
	}
}
