// Package wakeful has a clock that keeps running while the machine is suspended. Go's monotonic clock stops during a suspension, so a lease would last
// longer for its holder than for everybody else.
package wakeful
