package relay

import (
	"errors"
	"math"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Traffic counts the data read from one side.
type Traffic struct {
	// Bytes and Frames include dropped frames. A frame counts once its header has been read.
	Bytes, Frames uint64
	// Last is when something was last read; zero if never.
	Last time.Time
}

// Stats is the traffic of a relay. Each figure is exact, but the figures are not read
// at the same instant.
type Stats struct {
	FromConsumer, FromProducer Traffic
}

// meter counts the traffic of one direction. It is updated once per read, not per frame.
type meter struct {
	bytes, frames atomic.Uint64
	last          atomic.Int64 // nanoseconds since the relay's start, plus one; 0 = never
}

func (m *meter) read(n int, since time.Duration) {
	m.bytes.Add(uint64(n))
	m.last.Store(int64(since) + 1)
}

func (m *meter) traffic(start time.Time) Traffic {
	t := Traffic{Bytes: m.bytes.Load(), Frames: m.frames.Load()}
	if last := m.last.Load(); last > 0 {
		t.Last = start.Add(time.Duration(last - 1))
	}
	return t
}

// Stats returns the traffic so far. It may be called at any time, by any goroutine.
func (r *Relay) Stats() Stats {
	return Stats{
		FromConsumer: r.meters[Consumer].traffic(r.start),
		FromProducer: r.meters[Producer].traffic(r.start),
	}
}

// Controls is the number of CONTROL requests and answers seen in both directions. While a
// connection is being negotiated, a rising count shows progress. It may be called by any goroutine.
func (r *Relay) Controls() uint64 { return r.controls.Load() }

// tallySet is a set of vbuckets, as bits. It is immutable, so that counting needs no lock.
type tallySet []uint64

func newTallySet(vbs []uint16) *tallySet {
	if len(vbs) == 0 {
		return nil
	}
	highest := vbs[0]
	for _, vb := range vbs {
		highest = max(highest, vb)
	}
	s := make(tallySet, int(highest)/64+1)
	for _, vb := range vbs {
		s[vb/64] |= 1 << (vb % 64)
	}
	return &s
}

// weigh returns how many bytes a frame from the producer adds to [Relay.Tallied]. That is the
// frame's size if it is a request, other than a NOOP, for a vbucket in the set. Otherwise it is 0.
func (s tallySet) weigh(f mcbp.Frame) uint64 {
	vb := f.VBucket()
	if int(vb/64) >= len(s) || s[vb/64]&(1<<(vb%64)) == 0 || f.IsResponse() || f.Opcode() == mcbp.OpDCPNoop {
		return 0
	}
	return mcbp.HeaderLen + uint64(f.BodyLen())
}

// Tally sets the vbuckets whose bytes [Relay.Tallied] adds up. With an empty set, counting costs
// nothing. It may be called by any goroutine.
func (r *Relay) Tally(vbs []uint16) { r.tallySet.Store(newTallySet(vbs)) }

// Tallied is the total size, in bytes, of the producer's requests for the vbuckets selected by
// [Relay.Tally]. A request counts if its vbucket was selected when it arrived. NOOPs do not count.
// A frame counts once its header has been read. The number never decreases.
func (r *Relay) Tallied() uint64 { return r.tallied.Load() }

// watchSet is the set of vbuckets whose frames are counted. It is immutable except for the
// counters, so that counting needs no lock. A page covers 256 vbuckets and exists only if one of
// them is watched.
type watchSet struct {
	pages [256]*watchPage
}

type watchPage struct {
	on     [4]uint64
	counts *[256]atomic.Uint64 // shared with earlier and later sets
}

// with returns a new set that contains exactly the given vbuckets. The new set shares its counters
// with s where possible, so a vbucket that is in both keeps its count.
func (s *watchSet) with(vbs []uint16) *watchSet {
	if len(vbs) == 0 {
		return nil
	}
	next := new(watchSet)
	for _, vb := range vbs {
		p := next.pages[vb>>8]
		if p == nil {
			p = new(watchPage)
			if s != nil && s.pages[vb>>8] != nil {
				p.counts = s.pages[vb>>8].counts
			} else {
				p.counts = new([256]atomic.Uint64)
			}
			next.pages[vb>>8] = p
		}
		p.on[(vb&255)>>6] |= 1 << (vb & 63)
	}
	return next
}

// counter returns the counter of a watched vbucket, or nil.
func (s *watchSet) counter(vb uint16) *atomic.Uint64 {
	if s == nil {
		return nil
	}
	p := s.pages[vb>>8]
	if p == nil || p.on[(vb&255)>>6]&(1<<(vb&63)) == 0 {
		return nil
	}
	return &p.counts[vb&255]
}

// count counts a frame from the producer.
func (s *watchSet) count(f mcbp.Frame) {
	if f.IsResponse() || f.Opcode() == mcbp.OpDCPNoop {
		return
	}
	if c := s.counter(f.VBucket()); c != nil {
		c.Add(1)
	}
}

// Watch sets the vbuckets whose frames from the producer are counted. With an empty set, counting
// costs nothing. It may be called by any goroutine, and takes about a microsecond plus a nanosecond
// per vbucket.
func (r *Relay) Watch(vbs []uint16) {
	r.watchMu.Lock()
	defer r.watchMu.Unlock()
	r.watched.Store(r.watched.Load().with(vbs))
}

// Seen counts the requests, other than NOOPs, that the producer has sent for a vbucket selected by
// [Relay.Watch]. It returns 0 for any other vbucket. Watch doesn't necessarily reset the count, so
// only the difference between two readings is meaningful.
func (r *Relay) Seen(vb uint16) uint64 {
	if c := r.watched.Load().counter(vb); c != nil {
		return c.Load()
	}
	return 0
}

// Confirmed records, for each vbucket, the highest seqno up to which a consumer may have
// acknowledged durable writes. All relays of a consumer share one Confirmed, so the seqnos are kept
// when a connection ends. The zero value is empty.
type Confirmed struct {
	// pages is a two-level table, indexed by the high and the low byte of the vbucket number. Its
	// inner arrays are allocated on demand. An entry is the seqno plus one, so that 0 can mean
	// unknown.
	pages  [256]atomic.Pointer[[256]atomic.Uint64]
	sealed atomic.Bool
}

var errSealed = errors.New("the consumer's acknowledgements are no longer forwarded")

// note saves the seqno that a frame from the consumer acknowledges, and reports whether the frame
// may be forwarded. It returns false once [Confirmed.Seal] has been called, because Seal's result
// must cover every acknowledgement that reaches a producer.
func (c *Confirmed) note(f mcbp.Frame) bool {
	c.raise(f.VBucket(), confirmedBy(f))
	return !c.sealed.Load() // checked last: either Seal has seen the seqno, or the frame is not forwarded
}

// confirmedBy returns the seqno up to which a consumer's frame acknowledges durable writes. If f
// holds several frames, only the first counts.
//
// A STREAM_REQ is treated as acknowledging its start seqno, because the replica may already have
// acknowledged everything up to there over another process's connections.
func confirmedBy(f mcbp.Frame) uint64 {
	if n := mcbp.HeaderLen + int(f.BodyLen()); n <= len(f) {
		f = f[:n]
		if request, err := mcbp.ParseStreamRequest(f); err == nil {
			return request.Start
		}
		if ack, err := mcbp.ParseSeqnoMessage(f); err == nil {
			return ack.Seqno
		}
	}
	return math.MaxUint64 // we can't parse the frame, so assume that it confirms everything
}

func (c *Confirmed) raise(vb uint16, seqno uint64) {
	page := c.pages[vb>>8].Load()
	if page == nil {
		c.pages[vb>>8].CompareAndSwap(nil, new([256]atomic.Uint64))
		page = c.pages[vb>>8].Load()
	}
	next, known := min(seqno, math.MaxUint64-1)+1, &page[vb&255]
	for last := known.Load(); last < next && !known.CompareAndSwap(last, next); {
		last = known.Load()
	}
}

// Seal stops the consumer's acknowledgements of durable writes: from now on, a relay fails rather
// than forward one. It returns the recorded seqno of every vbucket that has one.
func (c *Confirmed) Seal() map[uint16]uint64 {
	c.sealed.Store(true)
	all := map[uint16]uint64{}
	for i := range c.pages {
		page := c.pages[i].Load()
		if page == nil {
			continue
		}
		for j := range page {
			if seqno := page[j].Load(); seqno > 0 {
				all[uint16(i<<8|j)] = seqno - 1
			}
		}
	}
	return all
}
