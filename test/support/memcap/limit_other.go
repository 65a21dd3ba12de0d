//go:build !linux

package memcap

import "testing"

// limitGrowth does nothing, because only Linux enforces the limit. The test's assertions still run.
func limitGrowth(*testing.T, uint64) {}
