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

// vbucketWriters write durably to every vbucket at once, and remember when each write was acknowledged. A write that waits for a node can hold up
// what follows on its connection, so only vbuckets with the same chain share a client.
type vbucketWriters struct {
	collections [vbuckets]*gocb.Collection
	level       gocb.DurabilityLevel
	stop        chan struct{}
	all         sync.WaitGroup
	acks        atomic.Int64
	// documents are those of each vbucket, in the order in which they were begun.
	documents [vbuckets][]*written
}

// written is a document whose value was 1, 2, 3 and so on. After a write whose outcome is unknown, the next document takes over.
type written struct {
	key string
	// cas is that of the last acknowledged value. Documents are never overwritten, because that would hide a loss.
	cas gocb.Cas
	// acked are the times at which its values were acknowledged.
	acked []time.Time
}

// writeEvery leaves some of the machine to the nodes.
const writeEvery = 20 * time.Millisecond

func (s *site) startVBucketWriters(level gocb.DurabilityLevel) *vbucketWriters {
	s.t.Helper()
	w := &vbucketWriters{level: level, stop: make(chan struct{})}
	const soon = 2 * time.Second
	clients := map[string]*gocb.Collection{}
	for vb, chain := range s.chains() {
		name := strings.Join(chain, " ")
		if clients[name] == nil {
			clients[name] = s.connect(gocb.TimeoutsConfig{KVTimeout: soon, KVDurableTimeout: soon, ConnectTimeout: patience}).DefaultCollection()
		}
		w.collections[vb] = clients[name]
	}
	over := s.t.Context().Done()
	s.t.Cleanup(w.all.Wait)
	for vb := range w.documents {
		w.all.Go(func() { w.write(uint16(vb), over) })
	}
	return w
}

func (w *vbucketWriters) write(vb uint16, over <-chan struct{}) {
	ticker := time.NewTicker(writeEvery)
	defer ticker.Stop()
	name := 0
	var document *written
	for {
		select {
		case <-w.stop:
			return
		case <-over:
			return
		case <-ticker.C:
		}
		if document == nil {
			document = &written{key: keyIn(vb, &name)}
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

func (w *vbucketWriters) writeNext(vb uint16, document *written) (err error) {
	var is *gocb.MutationResult
	if len(document.acked) == 0 {
		is, err = w.collections[vb].Insert(document.key, 1, &gocb.InsertOptions{DurabilityLevel: w.level})
	} else {
		is, err = w.collections[vb].Replace(document.key, len(document.acked)+1, &gocb.ReplaceOptions{DurabilityLevel: w.level, Cas: document.cas})
	}
	if err == nil {
		document.cas = is.Cas()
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
func (w *vbucketWriters) more(s *site, count int64) {
	s.t.Helper()
	want := w.acks.Load() + count
	s.eventually("clients write", func() error {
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
	// next is when the first write after them was acknowledged, zero if there was none: then clients had been let in.
	next time.Time
}

// check reads everything back. Vbuckets that cannot be read are unserved.
func (w *vbucketWriters) check(s *site) (lost map[uint16]lostWrites, unserved []uint16) {
	s.t.Helper()
	var mu sync.Mutex
	var all sync.WaitGroup
	lost = map[uint16]lostWrites{}
	for vb, documents := range w.documents {
		all.Go(func() {
			var is lostWrites
			for _, document := range documents {
				value, err := read(w.collections[vb], document.key)
				if err != nil {
					s.t.Logf("reading %s in vb %d: %v", document.key, vb, err)
					mu.Lock()
					unserved = append(unserved, uint16(vb))
					mu.Unlock()
					return
				}
				if value < len(document.acked) {
					if first := document.acked[value]; is.count == 0 || first.Before(is.first) {
						is.first = first
					}
					if last := document.acked[len(document.acked)-1]; last.After(is.last) {
						is.last = last
					}
					is.count += len(document.acked) - value
				}
			}
			for _, document := range documents {
				for _, at := range document.acked {
					if at.After(is.last) && (is.next.IsZero() || at.Before(is.next)) {
						is.next = at
					}
				}
			}
			if is.count > 0 {
				mu.Lock()
				lost[uint16(vb)] = is
				mu.Unlock()
			}
		})
	}
	all.Wait()
	return lost, unserved
}

// read returns a document's value, 0 if there is none.
func read(from *gocb.Collection, key string) (value int, err error) {
	r, err := from.Get(key, &gocb.GetOptions{Timeout: patience / 4})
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
