// Package quorum changes the members of etcd, one at a time, and only in ways that keep its quorum.
package quorum

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Member is a member of etcd.
type Member struct {
	ID uint64
	// Name is empty until the member has been started. URL is where its peers reach it.
	Name    string
	URL     string
	Learner bool
	// Works means that the member votes, and has just answered a request that needs the quorum.
	Works bool
}

// Action is a change to the members. The zero value means that nothing is left to do.
type Action string

// The actions, as they are reported.
const (
	added    Action = "added"
	promoted Action = "promoted"
	removed  Action = "removed"
)

// Step is an action, and the member that it applies to.
type Step struct {
	Action Action
	Member Member
}

// Goal returns the next step for the current members, or why no step is safe. It has no state, so
// an interrupted change can be repeated.
type Goal func(members []Member) (Step, error)

// Join adds the machine at url as a learner, which is a member that doesn't count toward the
// quorum. hasData is whether etcd has run on that machine before.
func Join(url string, hasData bool) Goal {
	return func(members []Member) (Step, error) {
		own, known := find(members, url)
		switch {
		case !known && hasData:
			return Step{}, fmt.Errorf("%s is not a member, but its machine has data of an earlier member", url)
		case !known:
			return Step{added, Member{URL: url}}, allWork(members)
		case hasData || own.Name == "":
			return Step{}, nil
		case own.Works:
			return Step{}, fmt.Errorf("%s works, but its data is not on this machine", url)
		}
		// A member that has lost its data has forgotten its votes, and must not return
		// under the same ID.
		return Remove([]string{url}, true)(members)
	}
}

// Promote makes the learner at url a voting member. etcd refuses that until the learner
// has caught up.
func Promote(url string) Goal {
	return func(members []Member) (Step, error) {
		own, known := find(members, url)
		switch {
		case !known:
			return Step{}, fmt.Errorf("%s is not a member", url)
		case own.Learner:
			return Step{promoted, own}, allWork(members)
		case !own.Works:
			return Step{}, fmt.Errorf("%s doesn't answer", url)
		}
		return Step{}, nil
	}
}

// Remove removes the members at urls, beginning with those that aren't working voters, because the
// quorum doesn't depend on them. With onlyDown, working voters are kept.
func Remove(urls []string, onlyDown bool) Goal {
	return func(members []Member) (Step, error) {
		i := slices.IndexFunc(members, func(m Member) bool { return slices.Contains(urls, m.URL) && !m.Works })
		if i < 0 && !onlyDown {
			i = slices.IndexFunc(members, func(m Member) bool { return slices.Contains(urls, m.URL) })
		}
		if i < 0 {
			return Step{}, nil
		}
		rest := slices.Delete(slices.Clone(members), i, i+1)
		working, down := voters(rest)
		if len(down) == 0 && working == 0 {
			return Step{}, errors.New("the last member cannot be removed")
		}
		if members[i].Works || working <= len(down) {
			return Step{removed, members[i]}, allWork(rest)
		}
		return Step{removed, members[i]}, nil
	}
}

func find(members []Member, url string) (Member, bool) {
	if i := slices.IndexFunc(members, func(m Member) bool { return m.URL == url }); i >= 0 {
		return members[i], true
	}
	return Member{}, false
}

func voters(members []Member) (working int, down []string) {
	for _, m := range members {
		if m.Works {
			working++
		} else if !m.Learner {
			down = append(down, m.URL)
		}
	}
	return working, down
}

func allWork(members []Member) error {
	if _, down := voters(members); len(down) > 0 {
		return fmt.Errorf("the change would risk etcd's quorum, because there is no answer from %s: start or retire that machine first",
			strings.Join(down, ", "))
	}
	return nil
}
