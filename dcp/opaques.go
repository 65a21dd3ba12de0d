package dcp

import (
	"encoding/binary"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// maxOutstanding is the maximum number of unanswered requests per connection. The rest wait.
const maxOutstanding = 32768

// opaqueCooldown is how long an opaque stays unused after its answer, so that a late duplicate of
// the answer can't match a new request.
const opaqueCooldown = 60 * time.Second

// opaqueTable issues the opaques for the requests that we send to the engines ourselves, and
// remembers which request each belongs to.
//
// They must not collide with the opaques of streams, which are small counters in the engine's
// native byte order. So ours consist of a 16-bit counter between two 0xff bytes, which is not a
// small number in either byte order.
type opaqueTable[R any] struct {
	last        uint16
	wrapped     bool
	outstanding map[uint16]R
	coolingDown map[uint16]struct{}
	cooldowns   []cooldown
}

type cooldown struct {
	value uint16
	since time.Time
}

// opaqueStatus is the state of an opaque.
type opaqueStatus uint8

const (
	opaqueNeverIssued opaqueStatus = iota
	opaqueOutstanding
	opaqueRetired
)

func newOpaqueTable[R any]() opaqueTable[R] {
	return opaqueTable[R]{outstanding: map[uint16]R{}, coolingDown: map[uint16]struct{}{}}
}

// issue returns the next free opaque, or false if there is none. Opaques become free some time
// after their answer.
func (t *opaqueTable[R]) issue(request R, now time.Time) (mcbp.Opaque, bool) {
	if !t.hasRoom(1, now) {
		return mcbp.Opaque{}, false
	}
	for {
		t.last++
		if t.last == 0 {
			t.wrapped = true
		}
		if _, busy := t.outstanding[t.last]; busy {
			continue
		}
		if _, rests := t.coolingDown[t.last]; rests {
			continue
		}
		t.outstanding[t.last] = request
		return encodeOpaque(t.last), true
	}
}

// hasRoom reports whether n opaques can be issued now. It must be fast, because when opaques run
// out, many waiting operations may keep calling it.
func (t *opaqueTable[R]) hasRoom(n int, now time.Time) bool {
	t.wake(now)
	return len(t.outstanding)+n <= maxOutstanding && len(t.outstanding)+len(t.coolingDown)+n <= 1<<16
}

// lookup finds the request with this opaque, if it is outstanding.
func (t *opaqueTable[R]) lookup(o mcbp.Opaque) (request R, fate opaqueStatus) {
	value, ours := decodeOpaque(o)
	if !ours {
		return request, opaqueNeverIssued
	}
	if request, ok := t.outstanding[value]; ok {
		return request, opaqueOutstanding
	}
	if t.wrapped || (value != 0 && value <= t.last) {
		return request, opaqueRetired
	}
	return request, opaqueNeverIssued
}

// retire ends the use of an opaque and starts its cooldown.
func (t *opaqueTable[R]) retire(o mcbp.Opaque, now time.Time) {
	value, ours := decodeOpaque(o)
	if _, ok := t.outstanding[value]; !ours || !ok {
		return
	}
	delete(t.outstanding, value)
	t.wake(now)
	t.coolingDown[value] = struct{}{}
	t.cooldowns = append(t.cooldowns, cooldown{value: value, since: now})
}

func (t *opaqueTable[R]) wake(now time.Time) {
	n := 0
	for n < len(t.cooldowns) && now.Sub(t.cooldowns[n].since) >= opaqueCooldown {
		delete(t.coolingDown, t.cooldowns[n].value)
		n++
	}
	t.cooldowns = t.cooldowns[n:]
	if len(t.cooldowns) == 0 {
		t.cooldowns = nil
	}
}

func encodeOpaque(value uint16) mcbp.Opaque {
	o := mcbp.Opaque{0: 0xff, 3: 0xff}
	binary.BigEndian.PutUint16(o[1:], value)
	return o
}

func decodeOpaque(o mcbp.Opaque) (uint16, bool) {
	return binary.BigEndian.Uint16(o[1:3]), o[0] == 0xff && o[3] == 0xff
}
