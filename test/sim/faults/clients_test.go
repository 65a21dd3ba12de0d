package faults

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/memnet"
)

const (
	requestTimeout = time.Second
	writeInterval  = 400 * time.Millisecond
	// lullSeconds is long enough for a bucket to count as idle, so that its workers only check
	// their last reading.
	lullSeconds = 9
)

var lulls = flag.Bool("lulls", false, "make the clients pause half of the time")

func (w *world) isLull() bool {
	return w.quiet.Load() || (*lulls && time.Now().Unix()/lullSeconds%2 == 1)
}

// client sends requests to the active that the current map names. Faults of the network don't
// affect it.
type client struct {
	*world
	connections map[[2]string]*kv.Client
	// only is the node to ask regardless of the map, or empty.
	only    string
	timeout time.Duration
	// collections means that the client uses collections and extended attributes.
	collections bool
}

func (w *world) newClient() *client {
	return &client{world: w, connections: map[[2]string]*kv.Client{}, timeout: requestTimeout}
}

func (c *client) close() {
	for _, connection := range c.connections {
		_ = connection.Close()
	}
}

func (w *world) chainOf(at vbucket) vbmap.Chain {
	doc, err := w.published.Load().Get(context.Background(), at.bucket)
	assert.NoError(w.t, err)
	return doc.Map[at.vb]
}

// serversOf returns nil for a bucket that has been deleted.
func (w *world) serversOf(bucket string) []string {
	doc, err := w.published.Load().Get(context.Background(), bucket)
	if !errors.Is(err, store.ErrNotFound) {
		assert.NoError(w.t, err)
	}
	return doc.Servers
}

func (w *world) activeOf(at vbucket) string { return w.chainOf(at).Active() }

// observe returns the way to an engine that no fault of the network affects.
func (w *world) observe(node string) kv.Endpoint {
	return kv.Endpoint{Node: node, Addr: node + ":11210", Dial: w.net.Dialer(memnet.Observer), Credentials: credentials()}
}

var errNotSent = errors.New("the request was not sent")

func (c *client) connect(ctx context.Context, node, bucket string) (*kv.Client, error) {
	connection, err := kv.Connect(ctx, c.observe(node), bucket)
	if err != nil || !c.collections {
		return connection, err
	}
	features := []mcbp.Feature{mcbp.FeatureXerror, mcbp.FeatureJSON, mcbp.FeatureXattr, mcbp.FeatureCollections}
	if _, err := connection.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpHello, Value: mcbp.AppendFeatures(nil, features)}); err != nil {
		return nil, errors.Join(err, connection.Close())
	}
	return connection, nil
}

// do returns the node that has answered.
func (c *client) do(at vbucket, request *mcbp.Packet) (node string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), c.timeout)
	defer cancel()
	node = cmp.Or(c.only, c.activeOf(at))
	to := [2]string{node, at.bucket}
	connection := c.connections[to]
	if connection == nil {
		connection, err = c.connect(ctx, node, at.bucket)
		if err != nil {
			return node, fmt.Errorf("%w: %s", errNotSent, err.Error()) // a missing bucket has the status of a missing document
		}
		c.connections[to] = connection
	}
	answer, err := connection.Do(ctx, request)
	if err != nil {
		_ = connection.Close()
		delete(c.connections, to)
		return node, err
	}
	if answer.Status() != mcbp.StatusSuccess {
		return node, answer.Status()
	}
	return node, nil
}

func (c *client) get(at vbucket, key string) error {
	_, err := c.do(at, &mcbp.Packet{Opcode: mcbp.OpGet, VBucket: at.vb, Key: []byte(key)})
	return err
}

// getAll sends its requests together, because round trips to real engines are expensive. The
// client must have used the vbucket's active before.
func (c *client) getAll(at vbucket, writes []write) ([]mcbp.Frame, error) {
	connection := c.connections[[2]string{c.activeOf(at), at.bucket}]
	if connection == nil { // the vbucket has just moved
		return nil, errNotSent
	}
	requests := make([]mcbp.Packet, len(writes))
	for i, w := range writes {
		requests[i] = mcbp.Packet{Opcode: mcbp.OpGet, VBucket: at.vb, Key: []byte(w.key)}
	}
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	return connection.DoAll(ctx, requests)
}

// reads reports whether a vbucket serves reads, and has been admitted. With full eviction, an
// engine answers "not found" even before that.
func (c *client) reads(at vbucket) bool {
	return errors.Is(c.get(at, "no such key"), mcbp.StatusKeyNotFound) && c.isAdmitted(at)
}

// isAdmitted asks with a command that changes nothing, and that an engine refuses until its
// admission.
func (c *client) isAdmitted(at vbucket) bool {
	_, err := c.do(at, &mcbp.Packet{Opcode: mcbp.OpReplace, VBucket: at.vb, Extras: make([]byte, 8), Key: []byte("no such key")})
	return errors.Is(err, mcbp.StatusKeyNotFound)
}

func (c *client) writesDurably(at vbucket) bool { return c.write(at, mcbp.DurabilityMajority) == nil }

// write writes a new document, and enters it in the ledger if that is acknowledged. Level 0 is a
// plain write.
func (c *client) write(at vbucket, level mcbp.DurabilityLevel) error {
	v, err := c.change(at, documentID{key: c.ledger.newKey()}, document{presence: live, value: "value"}, level)
	if err == nil && !v.ambiguous {
		c.ledger.recordAck(at, v.ack)
	}
	return err
}

// change writes or deletes a document, and enters the version in the ledger unless it is refused.
func (c *client) change(at vbucket, id documentID, d document, level mcbp.DurabilityLevel) (version, error) {
	request := d.request()
	request.VBucket = at.vb
	if c.collections {
		request.Key = mcbp.AppendCollectionID(nil, id.collection)
	}
	request.Key = append(request.Key, id.key...)
	if level != 0 {
		request.Magic, request.FramingExtras = mcbp.MagicFramingRequest, mcbp.Durability{Level: level}.AppendInfo(nil)
	}
	v := version{document: d, sent: time.Now()}
	node, err := c.do(at, request)
	assert.NotErrorIs(c.t, err, mcbp.StatusInvalid)
	if errors.Is(err, errNotSent) || (errors.As(err, new(mcbp.Status)) && !errors.Is(err, mcbp.StatusSyncWriteAmbiguous)) {
		return v, err
	}
	v.ack = write{key: id.key, node: node, durable: level != 0, deletes: d.presence == tombstone, at: time.Now()}
	// A frozen node that wakes up after its failover still takes plain writes, until it is demoted.
	// The manual says so.
	v.ambiguous = err != nil || (level == 0 && c.activeOf(at) != node)
	c.ledger.recordVersion(at, id, v)
	return v, err
}

// startWriters starts one writer for plain writes, one for each of two durability levels, and one
// with old maps.
func (w *world) startWriters() (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var writers sync.WaitGroup
	for _, level := range []mcbp.DurabilityLevel{0, mcbp.DurabilityMajority, mcbp.DurabilityPersistToMajority} {
		writers.Go(func() {
			c, all := w.newClient(), w.allVBuckets()
			defer c.close()
			ticker := time.NewTicker(writeInterval)
			defer ticker.Stop()
			for turn := 0; ctx.Err() == nil; turn++ {
				if !w.isLull() {
					_ = c.write(all[turn%len(all)], level) // a failed write gives no guarantee
				}
				<-ticker.C
			}
		})
	}
	writers.Go(func() { w.writeWithOldMaps(ctx) })
	if w.sessions {
		w.restarts = make(chan string, w.nodes)
		rng := rand.New(rand.NewPCG(w.rng.Uint64(), 0))
		writers.Go(func() { w.keepSessions(ctx, rng) })
	}
	return func() {
		cancel()
		writers.Wait()
	}
}

// writeWithOldMaps sends durable writes to the previous active of each vbucket, like a client on
// the other side of a partition. Whatever is acknowledged there must not be lost either, until an
// operator allows two actives.
func (w *world) writeWithOldMaps(ctx context.Context) {
	c, all := w.newClient(), w.allVBuckets()
	defer c.close()
	ticker := time.NewTicker(writeInterval)
	defer ticker.Stop()
	current, previous := map[vbucket]string{}, map[vbucket]string{}
	for turn := 0; ctx.Err() == nil && !w.unsafe.Load(); turn++ {
		at := all[turn%len(all)]
		if active := w.activeOf(at); active != current[at] {
			previous[at], current[at] = current[at], active
		}
		if c.only = previous[at]; c.only != "" {
			_ = c.write(at, mcbp.DurabilityMajority) // a failed write gives no guarantee
		}
		<-ticker.C
	}
}

// writeLast makes a durable write to one of a node's actives, and returns as soon as it is
// acknowledged.
func (w *world) writeLast(m *machine) {
	actives := slices.DeleteFunc(w.allVBuckets(), func(at vbucket) bool { return w.activeOf(at) != m.name })
	if len(actives) > 0 {
		c := w.newClient()
		defer c.close()
		_ = c.write(actives[w.rng.IntN(len(actives))], mcbp.DurabilityMajority) // it may be impossible
	}
}
