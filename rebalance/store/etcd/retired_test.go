package etcd

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

func withID(id string, retired ...string) func(*Options) {
	return func(o *Options) { o.Profile = func() Profile { return Profile{ID: id, Retired: retired} } }
}

func TestARetiredManagerNeverLeads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newFakeEtcd()
		first := <-start(t, &link{fakeEtcd: e}, "m1", false, withID("first")).opened
		old := start(t, &link{fakeEtcd: e}, "m2", false, withID("old"))
		synctest.Wait()
		successor := start(t, &link{fakeEtcd: e}, "m2", false, withID("new", "old"))
		timing.Sleep(t.Context(), time.Second)
		standbys, err := first.Standbys(t.Context())
		require.NoError(t, err)
		assert.Equal(t, []Standby{{Name: "m2", ID: "new"}}, standbys)
		retired, err := first.RetiredManagers(t.Context())
		require.NoError(t, err)
		assert.Equal(t, []Standby{{Name: "m2", ID: "old"}}, retired)

		successor.cancel()
		require.NoError(t, first.Close())
		timing.Sleep(t.Context(), time.Minute)
		old.cancel()
		require.Nil(t, <-old.opened, "although it was the only manager")
		assert.Equal(t, []Wait{{Leader: "m1"}, {Err: ErrRetired}}, old.waits)

		command := start(t, &link{fakeEtcd: e}, "m2", true, withID("old"))
		require.Nil(t, <-command.opened)
		require.ErrorIs(t, command.err, ErrRetired)
	})
}

// The old machine has come back while it was being replaced, or after etcd had lost its data.
func TestARetiredLeaderStepsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newFakeEtcd()
		old := <-start(t, &link{fakeEtcd: e}, "m1", false, withID("old")).opened
		successor := start(t, &link{fakeEtcd: e}, "m1", false, withID("new", "old"))
		timing.Sleep(t.Context(), 2*retirementInterval)
		assert.ErrorIs(t, old.Err(), ErrRetired)
		assert.NoError(t, old.Close())
		assert.NoError(t, (<-successor.opened).Close())
	})
}

func TestManagersThatShareAnIDCannotRetireThemselves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := <-start(t, &link{fakeEtcd: newFakeEtcd()}, "m1", false, withID("shared", "shared")).opened
		timing.Sleep(t.Context(), time.Minute)
		assert.NoError(t, leader.Err())
		assert.NoError(t, leader.Close())
	})
}
