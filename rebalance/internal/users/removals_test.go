package users

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestANameIsForgottenOnceAllNodesAreClearedOfIt(t *testing.T) {
	names, nodes := []string{"job", "shop"}, []string{"n0", "n 1", "n2"}
	r := removals{}.with("job").with("shop").afterCount(names, nodes, map[string]map[string]int{"n0": {"shop": 1}, "n 1": {}})
	assert.Equal(t, removals{"job", "shop", "shop n 1", "job n0", "job n 1"}, r, "this is the stored form")
	assert.Equal(t, []string{"shop"}, r.openOn("n0", names))
	assert.Empty(t, r.openOn("n 1", names))
	assert.Equal(t, names, r.openOn("n2", names), "it hasn't answered")

	r = r.afterCount(names, nodes, map[string]map[string]int{"n2": {}})
	assert.Equal(t, removals{"shop", "shop n 1", "shop n2"}, r)
}

func TestASecondRemovalVoidsTheClearances(t *testing.T) {
	job := []string{"job"}
	assert.Equal(t, job, removals{"job", "job n0"}.with("job").openOn("n0", job))
	assert.Equal(t, job, removals{"job n0", "job"}.openOn("n0", job), "as release 1.4 leaves the list")
}

func TestClearancesNeverPushANameOut(t *testing.T) {
	var r removals
	for i := range maxRemoved - 1 {
		r = append(r, fmt.Sprint("user", i))
	}
	r = r.afterCount(r.names(), []string{"n0", "n1"}, map[string]map[string]int{"n0": {}})
	assert.Len(t, r, maxRemoved)
	assert.Len(t, r.with("last").names(), maxRemoved)
	assert.NotContains(t, r.with("last").with("more"), "user0")
}
