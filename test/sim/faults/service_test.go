package faults

import (
	"flag"
	"sync"
	"sync/atomic"
	"time"
)

// This file measures the service that clients get during a story. It judges nothing. The figures
// are for comparing two versions of the manager on the same seeds.

var measured = flag.Duration("measure", 0, "with -v, print what clients see during this much of each story, and what is lost in the end")

// measureService tries a durable write to every vbucket once a second, and a read if that write
// fails. The returned function waits until the time in the flag -measure is over.
func (w *world) measureService() (await func()) {
	if *measured == 0 {
		return func() {}
	}
	var clients sync.WaitGroup
	var tried, failed, offline atomic.Int64
	for _, at := range w.allVBuckets() {
		clients.Go(func() {
			c := w.newClient()
			defer c.close()
			c.timeout = time.Second / 3 // so that a write and a read fit into each second
			ticker := time.NewTicker(time.Second)
			defer ticker.Stop()
			for left := *measured; left > 0 && w.t.Context().Err() == nil; left -= time.Second {
				<-ticker.C
				if tried.Add(1); !c.writesDurably(at) {
					failed.Add(1)
					if !c.reads(at) {
						offline.Add(1)
					}
				}
			}
		})
	}
	w.t.Cleanup(func() {
		clients.Wait()
		lost := map[bool]int{}
		for _, writes := range w.ledger.lost {
			for _, write := range writes {
				lost[write.durable]++
			}
		}
		w.t.Logf("service: %d of %d durable writes failed, vbuckets were offline for %d s, and %d durable and %d plain writes were lost",
			failed.Load(), tried.Load(), offline.Load(), lost[true], lost[false])
	})
	return clients.Wait
}
