package interop

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/couchbase/gocb/v2"
)

// vbucketWriters write durably to every vbucket at once, and remember when each write was
// acknowledged. A write that waits for a node can hold up what follows on its connection, so only
// vbuckets with the same chain share a client.
type vbucketWriters struct {
	collections [vbuckets]*gocb.Collection
	level       gocb.DurabilityLevel
	stop        chan struct{}
	all         sync.WaitGroup
	acks        atomic.Int64
	// documents are those of each vbucket, in the order in which they were begun.
	documents [vbuckets][]*writtenDoc
}

// writtenDoc is a document whose value was 1, 2, 3 and so on. After a write whose outcome is
// unknown, the next document takes over.
type writtenDoc struct {
	key string
	// cas is that of the last acknowledged value. Documents are never overwritten, because that
	// would hide a loss.
	cas gocb.Cas
	// acked are the times at which its values were acknowledged.
	acked []time.Time
}

// writeEvery leaves some of the machine to the nodes.
const writeEvery = 20 * time.Millisecond

func (pc *processCluster) startVBucketWriters(level gocb.DurabilityLevel) *vbucketWriters {
	pc.t.Helper()
	w := &vbucketWriters{level: level, stop: make(chan struct{})}
	const soon = 2 * time.Second
	clients := map[string]*gocb.Collection{}
	for vb, chain := range pc.chains() {
		name := strings.Join(chain, " ")
		if clients[name] == nil {
			clients[name] = pc.connect(gocb.TimeoutsConfig{
				KVTimeout: soon, KVDurableTimeout: soon, ConnectTimeout: testTimeout,
			}).DefaultCollection()
		}
		w.collections[vb] = clients[name]
	}
	over := pc.t.Context().Done()
	pc.t.Cleanup(w.all.Wait)
	for vb := range w.documents {
		w.all.Go(func() { w.write(uint16(vb), over) })
	}
	return w
}

func (w *vbucketWriters) write(vb uint16, over <-chan struct{}) {
	ticker := time.NewTicker(writeEvery)
	defer ticker.Stop()
	name := 0
	var document *writtenDoc
	for {
		select {
		case <-w.stop:
			return
		case <-over:
			return
		case <-ticker.C:
		}
		if document == nil {
			document = &writtenDoc{key: keyIn(vb, &name)}
			w.documents[vb] = append(w.documents[vb], document)
		}
		if err := w.writeNext(vb, document); err != nil {
			document = nil
			continue
		}
		document.acked = append(document.acked, time.Now())
		w.acks.Add(1)
	}
}

func (w *vbucketWriters) writeNext(vb uint16, document *writtenDoc) (err error) {
	var result *gocb.MutationResult
	if len(document.acked) == 0 {
		result, err = w.collections[vb].Insert(document.key, 1, &gocb.InsertOptions{DurabilityLevel: w.level})
	} else {
		result, err = w.collections[vb].Replace(document.key, len(document.acked)+1,
			&gocb.ReplaceOptions{DurabilityLevel: w.level, Cas: document.cas})
	}
	if err == nil {
		document.cas = result.Cas()
	}
	return err
}

// keyIn returns the next key that belongs to a vbucket.
func keyIn(vb uint16, name *int) string {
	for {
		*name++
		if key := fmt.Sprintf("vb%d-%d", vb, *name); vbucketOf(key) == vb {
			return key
		}
	}
}

// more waits for that many more acknowledged writes.
func (w *vbucketWriters) more(pc *processCluster, count int64) {
	pc.t.Helper()
	want := w.acks.Load() + count
	pc.eventually("clients write", func() error {
		if n := w.acks.Load(); n < want {
			return fmt.Errorf("%d of %d writes", n, want)
		}
		return nil
	})
}

func (w *vbucketWriters) end() {
	close(w.stop)
	w.all.Wait()
}

// lostWrites are the acknowledged writes of a vbucket that are gone.
type lostWrites struct {
	count int
	// first and last are when the first and the last of them were acknowledged.
	first, last time.Time
	// next is when the first write after them was acknowledged, zero if there was none: then
	// clients had been admitted.
	next time.Time
}

// check reads everything back. Vbuckets that cannot be read are unserved.
func (w *vbucketWriters) check(pc *processCluster) (lost map[uint16]lostWrites, unserved []uint16) {
	pc.t.Helper()
	var mu sync.Mutex
	var all sync.WaitGroup
	lost = map[uint16]lostWrites{}
	for vb, documents := range w.documents {
		all.Go(func() {
			var current lostWrites
			for _, document := range documents {
				value, err := read(w.collections[vb], document.key)
				if err != nil {
					pc.t.Logf("reading %s in vb %d: %v", document.key, vb, err)
					mu.Lock()
					unserved = append(unserved, uint16(vb))
					mu.Unlock()
					return
				}
				if value < len(document.acked) {
					if first := document.acked[value]; current.count == 0 || first.Before(current.first) {
						current.first = first
					}
					if last := document.acked[len(document.acked)-1]; last.After(current.last) {
						current.last = last
					}
					current.count += len(document.acked) - value
				}
			}
			for _, document := range documents {
				for _, at := range document.acked {
					if at.After(current.last) && (current.next.IsZero() || at.Before(current.next)) {
						current.next = at
					}
				}
			}
			if current.count > 0 {
				mu.Lock()
				lost[uint16(vb)] = current
				mu.Unlock()
			}
		})
	}
	all.Wait()
	return lost, unserved
}

// read returns a document's value, 0 if there is none.
func read(from *gocb.Collection, key string) (value int, err error) {
	r, err := from.Get(key, &gocb.GetOptions{Timeout: testTimeout / 4})
	if errors.Is(err, gocb.ErrDocumentNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	var number json.Number
	if err := r.Content(&number); err != nil {
		return 0, err
	}
	n, err := number.Int64()
	return int(n), err
}
