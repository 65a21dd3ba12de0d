// Package stack makes short-lived goroutines with deep calls cheaper.
package stack

// Grow enlarges the calling goroutine's stack in one step. Call it at the start of the goroutine,
// while there are no frames to copy. Otherwise the runtime doubles the stack two or three times on
// the way into a JSON codec, and adjusts every frame each time.
//
//go:noinline
func Grow() {
	var frame [5 << 10]byte
	use(frame[:])
}

//go:noinline
func use([]byte) {}
