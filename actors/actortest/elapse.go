package actortest

import (
	"testing/synctest"
	"time"
)

// Elapse advances the virtual time of a synctest bubble by d. It returns when everything due by
// then has happened and every goroutine is blocked again. It is for the test's goroutine inside
// [synctest.Test], and panics anywhere else, so that no test waits in real time by mistake.
func Elapse(d time.Duration) {
	synctest.Wait()
	synctest.Sleep(d)
}
