package healing

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/store"
)

// Managers describes the managers that share a store.
type Managers struct {
	Leader   store.Standby
	Standbys []store.Standby
	// Wanted is how many managers there should be, or 0 if that is unknown. Listed has their URLs,
	// or is empty if those are unknown.
	Wanted int
	Listed []string
}

// ManagerProblem describes a manager that could not lead.
type ManagerProblem struct {
	// Host is the name or address of its machine, or "" if that is unknown.
	Host   string
	Reason string
}

// Problems lists the managers that are missing, or unfit to lead. If the managers' URLs are known
// (m.Listed), a standby at any other URL is ignored, so it can't make up for a missing manager. The
// cluster's status doesn't count such a standby either.
func (m Managers) Problems() (problems []ManagerProblem) {
	isStray := func(s store.Standby) bool {
		return s.URL != "" && len(m.Listed) > 0 && !slices.Contains(m.Listed, s.URL)
	}
	running := append(slices.DeleteFunc(slices.Clone(m.Standbys), isStray), m.Leader)
	absent := slices.Clone(m.Listed)
	for _, s := range running {
		absent = slices.DeleteFunc(absent, func(listed string) bool { return listed == s.URL })
		if s.Unfit != "" {
			name := cmp.Or(s.Name, "the leader")
			problems = append(problems, ManagerProblem{hostOf(s.URL), fmt.Sprintf("a manager is not fit to lead (%s): %s", name, s.Unfit)})
		}
	}
	if missing := m.Wanted - len(running); missing > 0 {
		problem := ManagerProblem{Reason: fmt.Sprintf("standbys are missing: %d of %d managers are running", len(running), m.Wanted)}
		if missing == 1 && len(absent) == 1 {
			problem.Host = hostOf(absent[0])
		}
		if missing == len(absent) {
			problem.Reason += "; none is running at " + strings.Join(absent, " and ")
		}
		problems = append(problems, problem)
	}
	return problems
}

func hostOf(address string) string {
	if parsed, err := url.Parse(address); err == nil {
		return parsed.Hostname()
	}
	return ""
}
