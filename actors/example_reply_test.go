package actors_test

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// mutex is a lock held by one process at a time. The others queue for it.
type mutex struct {
	actors.Base
	ref     actors.Ref // monitors the holder
	held    bool
	waiting []actors.From
}

func (m *mutex) HandleCall(c *actors.Context, from actors.From, _ any) error {
	if m.held {
		m.waiting = append(m.waiting, from) // answered when its turn comes
		return nil
	}
	m.grant(c, from)
	return nil
}

func (m *mutex) grant(c *actors.Context, to actors.From) {
	m.held, m.ref = true, c.Monitor(to.PID())
	to.Reply("locked")
}

func (m *mutex) HandleCast(c *actors.Context, _ any) error { // the holder unlocks it
	c.Demonitor(m.ref)
	m.release(c)
	return nil
}

func (m *mutex) HandleInfo(c *actors.Context, msg any) error {
	if down, ok := msg.(actors.Down); ok && down.Ref == m.ref { // the holder has died
		m.release(c)
	}
	return nil
}

func (m *mutex) release(c *actors.Context) {
	m.held = false
	if len(m.waiting) > 0 {
		next := m.waiting[0]
		m.waiting = m.waiting[1:]
		m.grant(c, next)
	}
}

// owner takes the lock as soon as it has started, and keeps it.
type owner struct {
	actors.Base
	mutex *actors.PID
	has   chan<- string
}

func (t *owner) Init(c *actors.Context) error {
	c.Continue("lock") // handled before any message from others
	return nil
}

func (t *owner) HandleInfo(c *actors.Context, _ any) error {
	_, err := c.Call(c.Ctx(), t.mutex, "lock")
	t.has <- c.Self().Name()
	return err
}

// Answer a call later, and monitor the caller: if the holder dies, the next in the
// queue gets the lock.
func Example_lateReply() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)

	has := make(chan string, 2)
	lock, _ := sys.Start(ctx, &mutex{})
	ada, _ := sys.Start(ctx, &owner{mutex: lock, has: has}, actors.WithName("ada"))
	fmt.Println(<-has, "has it")
	_, _ = sys.Start(ctx, &owner{mutex: lock, has: has}, actors.WithName("bob"))
	ada.Kill()
	fmt.Println(<-has, "has it")
	// Output:
	// ada has it
	// bob has it
}
