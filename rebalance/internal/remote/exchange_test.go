package remote

import (
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCommandsSentCloseTogetherShareOneWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newExchange(t.Context(), []byte("first"))
		var callers sync.WaitGroup
		for id, delay := range map[string]time.Duration{"a": 0, "b": linger / 2, "c": 2 * linger} {
			callers.Go(func() {
				<-time.After(delay)
				_, err := e.ask(t.Context(), outgoing{ID: id})
				assert.ErrorIs(t, err, io.ErrUnexpectedEOF, "the exchange ends without an answer")
			})
		}
		buffer := make([]byte, 100)
		for _, want := range []string{"first\n", `{"id":"a"}` + "\n" + `{"id":"b"}` + "\n", `{"id":"c"}` + "\n"} {
			n, err := e.Read(buffer)
			require.NoError(t, err)
			assert.Equal(t, want, string(buffer[:n]))
		}
		require.NoError(t, e.Close())
		callers.Wait()
	})
}

type withMap struct {
	Map string `json:"map,omitempty"`
}

func (m withMap) Detach() (rest any, attachment []byte) { return withMap{}, []byte(m.Map) }

func TestAnAttachmentIsSentOutsideTheJSON(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		require.NoError(t, w.Call(t.Context(), "n1", "publish", "orders", withMap{"large"}, nil))
		assert.Contains(t, w.agents["n1"].log(), `publish orders {}`)
	})
}
