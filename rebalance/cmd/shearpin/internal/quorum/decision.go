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
	// Works means that the member is a voter, and is healthy: it has just answered a request that
	// only succeeds with a quorum.
	Works bool
}

// Action is a change to etcd's membership, such as adding or removing a member. The zero value
// means that no change is needed.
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

// Goal describes a desired membership of etcd. Given the current members, it returns the next step
// towards that membership, or an error if no step is safe. A Goal keeps no state between calls, so
// an interrupted change can simply be run again.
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
		// The member has run before, but has lost its data, including its record of its Raft votes.
		// It must not rejoin under the same ID, so remove it first.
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

// Remove returns a goal that removes the members with the given URLs. It removes learners and
// unresponsive members first, because the quorum doesn't depend on them. If onlyDown is true, it
// removes only those, and keeps the healthy voters.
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
