package bench

import "time"

// world is one implementation of processes. Each method does some work and returns how much of it
// the other side saw, which is n unless something is wrong. A world is used by one goroutine and
// closed at the end.
type world interface {
	// cast sends n messages to one process, evenly from a number of goroutines, and returns how
	// many it has counted.
	cast(senders, n int) int
	// castWithin is cast with another process as the only sender.
	castWithin(n int) int

	// call makes n calls to one process, one after the other, and returns how many gave the right
	// answer. A bound of zero is no timeout. It records a lap after each call.
	call(bound time.Duration, n int, w *stopwatch) int
	// callWithin is call from another process, without a timeout.
	callWithin(n int, w *stopwatch) int

	// spawn starts and stops a process, n times, and returns how many were seen dead before the
	// next start. It records a lap after each.
	spawn(n int, w *stopwatch) int
	// spawnUnseen is spawn without waiting for each end; it returns when all have ended.
	spawnUnseen(n int) int

	// crash makes a supervised child panic, n times, and returns how many new incarnations started.
	// It records a lap in the first callback of each. Restarts are counted within a period; if that
	// is zero, a world may count all restarts if that is faster.
	crash(period time.Duration, n int, w *stopwatch) int

	// idle starts n processes, which are idle when it returns. stop ends them and
	// returns their number.
	idle(n int) (stop func() int)
	// family starts a supervisor with n children. When it returns, all have run their first
	// callback, and started is their number. stop ends the supervisor with all its children and
	// returns how many died.
	family(n int) (started int, stop func() int)

	// close ends the world and returns how many processes are left.
	close() int
}

// contenders are the worlds, in column order.
var contenders = [...]struct {
	name string
	open func() world
}{
	{"ours", openOurs},
	{"raw", openRaw},
	{"plain", openPlain},
}

const ours, raw, plain = 0, 1, 2

// Messages are the same in all worlds and boxed once, so that no world pays for creating them.
type (
	tick  struct{} // is counted
	total struct{} // asks for the count
	ping  struct{} // asks for a pong
	pong  struct{}
	boom  struct{} // is panicked over
)

var (
	aTick  any = tick{}
	aTotal any = total{}
	aPing  any = ping{}
	aPong  any = pong{}
	aBoom  any = boom{}
)

// share divides n among senders; the first one takes the remainder.
func share(n, senders, sender int) int {
	part := n / senders
	if sender == 0 {
		part += n % senders
	}
	return part
}
