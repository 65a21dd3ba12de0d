package dcp

import (
	"fmt"
	"testing"
	"time"
)

// everyVB is the number of possible vbuckets.
const everyVB = 1 << 16

// managerDriver drives a manager with all of them. Its replications answer at once.
type managerDriver struct {
	m   *managerMachine
	now time.Time
	ids callID
	ups map[replicationKey]uint64
}

func newManagerDriver(producers, conns int) *managerDriver {
	md := &managerDriver{m: newManagerMachine("orders", "n9", conns, Limits{}), now: time.Unix(1000, 0), ups: map[replicationKey]uint64{}}
	md.m.prepare(md.id(), 1, md.now)
	md.m.handleStaleNuked(nil)
	changes := map[uint16]string{}
	for vb := range everyVB {
		changes[uint16(vb)] = fmt.Sprintf("n%d", vb%producers)
	}
	md.m.apply(md.id(), 1, "", changes, opAdd, md.now)
	md.perform()
	return md
}

func (md *managerDriver) id() callID { md.ids++; return md.ids }

func (md *managerDriver) perform() {
	for effects := md.m.takeEffects(); len(effects) > 0; effects = md.m.takeEffects() {
		for _, e := range effects {
			switch e := e.(type) {
			case startReplication:
				md.m.handleReplicationStarted(e.key)
				md.up(e.key)
			case callReplicator:
				md.m.handleReplicatorAnswer(e.id, nil, nil, md.ups[e.key], md.now)
			case stopReplication:
				md.m.handleReplicationStopped(e.key, nil, md.now)
			}
		}
	}
}

func (md *managerDriver) up(key replicationKey) {
	md.ups[key]++
	md.m.replicationIsUp(key, md.ups[key], md.now)
}

func (md *managerDriver) pass(d time.Duration) {
	md.now = md.now.Add(d)
	md.m.tick(md.now)
	md.perform()
}

// A manager handles one message at a time, so this is how long Status may have to wait.
func BenchmarkManagerOfEveryVBucket(b *testing.B) {
	for _, shape := range []struct{ producers, conns int }{{1, 1}, {32, 4}} {
		md := newManagerDriver(shape.producers, shape.conns)
		key := replicationKey{producer: "n0"}
		wanted := map[uint16]string{}
		for vb, r := range md.m.replicas {
			wanted[vb] = r.desired
		}
		for _, c := range []struct {
			name string
			op   func()
		}{
			{"quiet tick", func() { md.pass(managerTickEvery) }},
			{"tick with everything outdated and busy", func() {
				md.m.release(md.id(), md.m.epoch, "nobody")
				for _, s := range md.m.replications {
					s.outdated = true
					s.backlog = 0
				}
				for _, r := range md.m.replicas {
					r.owner = "somebody"
				}
				md.pass(managerTickEvery)
			}},
			{"prepare", func() { md.m.prepare(md.id(), md.m.epoch+1, md.now); md.perform() }},
			{"retain", func() { md.m.retain(md.id(), md.m.epoch, "", wanted, md.now); md.perform() }},
			{"want", func() { md.m.want(md.id(), md.m.epoch, wanted, true, md.now); md.perform() }},
			{"release", func() { md.m.release(md.id(), md.m.epoch, "somebody"); md.perform() }},
			{"apply of one", func() { md.m.apply(md.id(), md.m.epoch, "", map[uint16]string{0: "n0"}, opAdd, md.now); md.perform() }},
			{"crash of a replication, and back", func() {
				md.m.handleReplicationCrashed(key, md.ups[key], ErrSocketClosed, nil, md.now)
				md.perform()
				md.now = md.now.Add(time.Minute)
				md.up(key)
				md.perform()
			}},
		} {
			b.Run(fmt.Sprintf("%d producers/%d connections/%s", shape.producers, shape.conns, c.name), func(b *testing.B) {
				for b.Loop() {
					c.op()
				}
			})
		}
	}
}

// Every stream ends, for example because the producer's vbuckets changed state. Each is
// restored alone.
func BenchmarkManagerWhoseStreamsAllEnd(b *testing.B) {
	for _, n := range []int{1 << 10, 1 << 12} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				md := newManagerDriver(1, 1)
				for vb := range n {
					md.m.handleStreamEnded(replicationKey{producer: "n0"}, uint16(vb), md.now)
					md.perform()
				}
				md.pass(2 * time.Second)
				for vb := range n {
					if r := md.m.replicas[uint16(vb)]; !r.has {
						b.Fatalf("vb %d did not come back: %+v", vb, r)
					}
				}
			}
		})
	}
}
