// Package realtime lets wall-clock time pass in the tests of the nested modules, whose engines,
// SDKs and etcd can't run in virtual time. Each function names one valid reason for that. Waiting
// for work to finish is not among them: poll for a condition instead.
package realtime

import "time"

// Hold keeps a fault, or another state that the test has set up, in place for d.
func Hold(d time.Duration) { <-time.After(d) }

// Jitter waits for a random d, so that the next fault hits a different moment each time.
func Jitter(d time.Duration) { <-time.After(d) }

// Observe lets a period pass that is measured, or in which something must or must not happen.
func Observe(d time.Duration) { <-time.After(d) }

// Latency delays data on a simulated link.
func Latency(d time.Duration) { <-time.After(d) }

// BackOff separates two rounds of a loop that polls or retries.
func BackOff(d time.Duration) { <-time.After(d) }
