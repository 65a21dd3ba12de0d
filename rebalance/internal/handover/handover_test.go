package handover

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
)

// ask returns when the request is in the mailbox.
func ask(ctx context.Context, r *Relay) <-chan error {
	result := make(chan error, 1)
	go func() { result <- Call{}.Ask(ctx, r) }()
	synctest.Wait()
	return result
}

func TestAnAnswerOnlyReleasesItsOwnStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRelay(t.TempDir())
		result := ask(t.Context(), r)
		first := Answer{ID: r.Mark().ID, Final: true}
		require.NoError(t, r.Deliver(first))
		require.NoError(t, r.Deliver(Answer{ID: first.ID}), "a late answer must not replace the final one")
		require.NoError(t, <-result)

		result = ask(t.Context(), r)
		actortest.Elapse(time.Second)
		require.NoError(t, r.Deliver(Answer{ID: r.Mark().ID, Final: true, Problem: "declined"}))
		require.NoError(t, r.Deliver(first))
		assert.EqualError(t, <-result, "declined")
	})
}

func TestTheWaitIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, began := NewRelay(""), time.Now()
		require.ErrorContains(t, Call{}.Ask(t.Context(), r), "no manager has answered")
		assert.Equal(t, maxSilence, time.Since(began))

		result := ask(t.Context(), r)
		for ; len(result) == 0; actortest.Elapse(time.Second) {
			require.NoError(t, r.Deliver(Answer{ID: r.Mark().ID}))
		}
		require.ErrorIs(t, <-result, context.DeadlineExceeded)
		assert.Equal(t, maxSilence+DefaultTimeout, time.Since(began))
	})
}

func TestOnlyProgressProlongsTheDefaultTimeout(t *testing.T) {
	for name, c := range map[string]struct{ timeout, movesFor, want time.Duration }{
		"steady moves":         {0, time.Hour, LongestDefault},
		"moves that get stuck": {0, 90 * time.Second, 90*time.Second + DefaultTimeout},
		"the caller's timeout": {2 * time.Minute, time.Hour, 2 * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, r, began := t.Context(), NewRelay(""), time.Now()
			if c.timeout > 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, c.timeout)
				defer cancel()
			}
			var told time.Time
			result := ask(ctx, r)
			for ; len(result) == 0; actortest.Elapse(time.Second) {
				told = r.Mark().Deadline
				require.NoError(t, r.Deliver(Answer{ID: r.Mark().ID, Moved: int(min(time.Since(began), c.movesFor) / (30 * time.Second))}))
			}
			require.ErrorIs(t, <-result, context.DeadlineExceeded, name)
			assert.WithinDuration(t, began.Add(c.want), time.Now(), time.Second, name)
			assert.WithinDuration(t, began.Add(c.want), told, time.Second, "%s: the leader knows the deadline", name)
		})
	}
}

func TestAMarkEnds(t *testing.T) {
	for name, end := range map[string]func(*Relay, string) error{
		"expired":   func(*Relay, string) error { actortest.Elapse(2 * time.Second); return nil },
		"restarted": func(r *Relay, _ string) error { r.EngineConnected(); return nil },
		"cleared":   func(_ *Relay, dir string) error { return Folder(dir).Clear() },
		"damaged":   func(_ *Relay, dir string) error { return os.Truncate(filepath.Join(dir, RequestFile), 9) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				r := NewRelay(dir)
				result := ask(t.Context(), r)
				r.EngineConnected() // as when the agent restarts during the wait
				require.ErrorContains(t, <-result, "no manager has answered")
				actortest.Elapse(Expiry - time.Second)
				require.NotZero(t, r.Mark())
				require.NoError(t, end(r, dir))
				assert.Zero(t, r.Mark())
				assert.NoError(t, Folder(dir).Clear())
			})
		})
	}
}

func TestAQueuedCallWaitsThroughSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, began := NewRelay(""), time.Now()
		result := ask(t.Context(), r)
		require.NoError(t, r.Deliver(Answer{ID: r.Mark().ID, Queued: "n0 goes first"}))
		require.ErrorContains(t, <-result, "n0 goes first")
		assert.Equal(t, DefaultTimeout, time.Since(began))
	})
}

func TestOverlappingCallsShareAHandover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRelay("")
		first := ask(t.Context(), r)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, <-ask(ctx, r), context.DeadlineExceeded)
		actortest.Elapse(time.Second)
		assert.Equal(t, DefaultTimeout-2*time.Second, time.Until(r.Mark().Deadline), "the first call goes on")

		third := ask(t.Context(), r)
		require.NoError(t, r.Deliver(Answer{ID: r.Mark().ID, Final: true}))
		assert.NoError(t, <-first)
		assert.NoError(t, <-third)
	})
}

func TestTheMarkOfAKilledCallerExpiresAfterItsAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRelay("")
		require.NoError(t, put(r, RequestFile, Stop{ID: "1", Deadline: time.Now().Add(time.Hour)}))
		require.NoError(t, r.Deliver(Answer{ID: "1", Final: true}))
		actortest.Elapse(Expiry)
		require.NotZero(t, r.Mark())
		actortest.Elapse(time.Second)
		assert.Zero(t, r.Mark())
	})
}

func TestACallForPermissionYieldsToACertainStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, polite, earlier := NewRelay(""), Call{Kind: Permission}, make(chan error)
		go func() { earlier <- polite.Ask(t.Context(), r) }()
		synctest.Wait()
		require.Equal(t, Permission, r.Mark().Kind)

		certain := ask(t.Context(), r)
		require.ErrorIs(t, polite.Ask(t.Context(), r), errStoppingAnyway)
		assert.Equal(t, Certain, r.Mark().Kind)
		require.NoError(t, r.Deliver(Answer{ID: r.Mark().ID, Final: true}))
		assert.NoError(t, <-certain)
		assert.ErrorIs(t, <-earlier, errStoppingAnyway, "that answer is no permission")
	})
}

func TestACallGetsItsAnswerEvenIfAnotherHasReadItFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRelay("")
		first := ask(t.Context(), r)
		actortest.Elapse(pollInterval / 2)
		second := ask(t.Context(), r)
		require.NoError(t, r.Deliver(Answer{ID: r.Mark().ID, Final: true, Problem: "declined"}))
		require.EqualError(t, <-second, "declined")
		require.NoError(t, r.Deliver(Answer{ID: r.Mark().ID, Final: true}))
		assert.NoError(t, <-first)
	})
}

func TestAnEndedRequestStaysEndedAfterTheClockIsSetBack(t *testing.T) {
	for name, isAnswered := range map[string]bool{"answered": true, "given up": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := NewRelay("")
				result := ask(t.Context(), r)
				if isAnswered {
					require.NoError(t, r.Deliver(Answer{ID: r.Mark().ID, Final: true}))
				}
				require.Equal(t, isAnswered, <-result == nil)
				asked, answer := get[request](r, RequestFile), get[delivery](r, AnswerFile)
				asked.Deadline, answer.At = asked.Deadline.Add(time.Hour), answer.At.Add(time.Hour)
				require.NoError(t, put(r, RequestFile, asked))
				require.NoError(t, put(r, AnswerFile, answer))

				r = &Relay{Mailbox: r.Mailbox} // the agent has restarted too
				assert.Zero(t, time.Until(r.Mark().Deadline))
				actortest.Elapse(Expiry + time.Second)
				assert.Zero(t, r.Mark())
				assert.NotErrorIs(t, Call{Kind: Permission}.Ask(t.Context(), r), errStoppingAnyway)
			})
		})
	}
}

// A process that is killed only loses its locks.
func TestACallForPermissionEndsWithItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		r, result := NewRelay(dir), make(chan error)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		go func() { result <- Call{Kind: Permission}.Ask(ctx, Folder(dir)) }()
		synctest.Wait()
		require.Equal(t, time.Hour, time.Until(r.Mark().Deadline))
		left := get[request](r, RequestFile)
		cancel()
		require.ErrorIs(t, <-result, context.Canceled)

		require.NoError(t, put(r, RequestFile, left))
		assert.Zero(t, time.Until(r.Mark().Deadline))
		unlock := Folder(dir).lock(t.Context())
		actortest.Elapse(time.Second)
		assert.Equal(t, time.Second, time.Since(r.Mark().Deadline), "the next caller doesn't revive it")
		unlock()

		require.NoError(t, put(r, RequestFile, left.Stop))
		assert.Equal(t, left.Deadline, NewRelay(dir).Mark().Deadline, "the caller has no lock")
	})
}

func TestOtherStopsOutlastTheirCallers(t *testing.T) {
	for _, kind := range []Kind{Certain, Advisory} {
		synctest.Test(t, func(t *testing.T) {
			r, result := NewRelay(t.TempDir()), make(chan error)
			go func() { result <- Call{Kind: kind}.Ask(t.Context(), r) }()
			synctest.Wait()
			assert.False(t, get[request](r, RequestFile).IsLocked)
			require.Error(t, <-result)
		})
	}
}
