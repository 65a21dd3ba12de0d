package conditions

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// This file decides which problems keep a machine from stopping. A stop waits for a settled
// cluster, but may be the very cure for what keeps the cluster from settling. So each sort of stop
// ignores some kinds of problem, and the table [excuses] says which.

// Sort is a sort of stop.
type Sort int

// The sorts. The zero value ignores nothing.
const (
	// Permission is a patching tool's request to reboot a machine after a handover. Nobody watches
	// such a reboot, so warnings block it too.
	Permission Sort = iota + 1
	// Restart is a machine's turn in an operator's rolling restart, which begins with a handover.
	Restart
	// RestartInPlace is like Restart, but without the handover.
	RestartInPlace
	// Upgrade is a machine's turn in a rolling upgrade, which restarts no engine.
	Upgrade
)

// Stop describes a machine that is about to stop.
type Stop struct {
	Sort Sort
	Node string
	// IsOut means that the node may have lost actives or replicas, in a handover or a failure, and
	// hasn't got them back yet.
	IsOut bool
	// HasBegun is set once the node has started to hand its vbuckets over.
	HasBegun bool
	// IgnoresClients excuses all of [cluster.Status].ClientProblems.
	IgnoresClients bool
}

// Obstacles returns the reasons why the conditions don't hold, apart from those that the stop may
// ignore.
func (stop Stop) Obstacles(s cluster.Status, conditions ...cluster.Condition) []cluster.Unmet {
	all := problemsOf(s)
	found := preventing(all, conditions).Where(func(p problems.Problem) bool {
		return !situation{stop, &s, problem{p.Unmet, p.IsOfClients, p.IsManagement}}.isExcused()
	})
	if stop.Sort == Permission {
		found = append(found, all.Where(func(p problems.Problem) bool { return isWarning(p) && p.Unmet.Node != stop.Node })...)
	}
	return unmetOf(found)
}

// excuses says when each sort of stop may ignore each kind of problem. An empty cell means never.
// A kind without a row is [otherKinds], so a new kind blocks stops until someone decides that it is
// harmless.
var excuses = map[cluster.ProblemKind]row{
	// Package healing checks these two for permission, because it can tell which stops and which
	// missing replicas are only the caller's.
	cluster.ProblemStopping:       {Permission: {always}},
	cluster.ProblemTooFewReplicas: {Permission: {always}},

	// A handover itself moves vbuckets, and leaves replicas briefly out of sync. Ignoring that is
	// safe, because it doesn't end until the copies on all other nodes have caught up.
	cluster.ProblemBusy:       {Permission: {hasBegun}},
	cluster.ProblemNoActive:   {Permission: {hasBegun}},
	cluster.ProblemMoves:      {Permission: {hasBegun, isOut, hasTooFewNodes}, Restart: {isOut}},
	cluster.ProblemOutOfSync:  {Permission: {hasBegun, isAiling}, Upgrade: {isOfFullCache}},
	cluster.ProblemNotDurable: {Permission: {hasBegun, isAiling, isOut, hasTooFewNodes}, Upgrade: {isOfFullCache}},

	// Only a handover saves the changes that a node hasn't written to disk, so a restart in place
	// has no excuse.
	cluster.ProblemNotPersisting: {Permission: {isOwn}, Restart: {isOwn}, Upgrade: {isOwn}},
	cluster.ProblemAwaitingDisk:  {Permission: {isOwn, hasBegun}, Restart: {isOwnStall}, Upgrade: {isOwnStall}},

	// A cache may be full for weeks, and an upgrade does it no harm.
	cluster.ProblemFull:       {Permission: {isOwn}, Upgrade: {isFullOfCaches}},
	cluster.ProblemTombstones: {Permission: {isOwn}, Upgrade: {isOfCache}},

	// If nodes share a problem for new clients, each would otherwise wait for the others. Any other
	// such problem stops a rolling restart, which may have caused it. Rebooting a failed-over node
	// can't make things worse for clients, and the management port doesn't depend on the engines.
	cluster.ProblemConnection: {Permission: {isShared, isFailedOver}, Restart: {isShared}, RestartInPlace: {isShared}, Upgrade: {isShared}},
	cluster.ProblemTraffic:    {Permission: {isShared, isFailedOver}, Restart: {isShared}, RestartInPlace: {isShared}, Upgrade: {isShared}},
	cluster.ProblemManagement: {Permission: {isShared, isFailedOver}, Restart: {always}, RestartInPlace: {always}, Upgrade: {always}},

	// After a stop, replications reconnect and verify the engines' certificates. So a node couldn't
	// replicate any more, unless an operator restarts it in order to replace its own certificate.
	cluster.ProblemCertificate: {Restart: {isOwn}, RestartInPlace: {isOwn}, Upgrade: {isOwn}},
}

// otherKinds lets a machine reboot in spite of its own problems, since that may be their cure.
var otherKinds = row{Permission: {isOwn}}

// row has a list of excuses for each sort of stop. Any one of them is enough.
type row map[Sort][]func(situation) bool

// problem is a reason why a condition doesn't hold, with what a [Stop] needs to know to excuse it.
type problem struct {
	cluster.Unmet
	isOfClients, isManagement bool
}

// situation is a problem that stands in the way of a stop.
type situation struct {
	stop    Stop
	status  *cluster.Status
	problem problem
}

func (s situation) isExcused() bool {
	if s.stop.IgnoresClients && s.problem.isOfClients {
		return true
	}
	kind := s.problem.Kind
	if s.problem.isManagement { // replications don't use that port's certificate
		kind = cluster.ProblemManagement
	}
	cells, isKnown := excuses[kind]
	if !isKnown {
		cells = otherKinds
	}
	return slices.ContainsFunc(cells[s.stop.Sort], func(applies func(situation) bool) bool { return applies(s) })
}

// bucket returns the bucket that has the problem.
func (s situation) bucket() cluster.BucketStatus {
	return s.status.Buckets[slices.IndexFunc(s.status.Buckets, func(b cluster.BucketStatus) bool { return b.Name == s.problem.Bucket })]
}

// ownProblem returns the problem of the stopping node.
func (s situation) ownProblem() cluster.NodeProblem {
	if i := slices.IndexFunc(s.status.Nodes, func(n cluster.NodeStatus) bool { return n.Node == s.stop.Node }); i >= 0 {
		return s.status.Nodes[i].Problem
	}
	return ""
}

func always(situation) bool           { return true }
func hasBegun(s situation) bool       { return s.stop.HasBegun }
func isOut(s situation) bool          { return s.stop.IsOut }
func isOwn(s situation) bool          { return s.stop.Node != "" && s.problem.Node == s.stop.Node }
func hasTooFewNodes(s situation) bool { return s.bucket().Replicas >= len(s.status.Members) }
func isOfCache(s situation) bool      { return s.bucket().Eviction == cluster.AutoDelete }

func isFailedOver(s situation) bool {
	return slices.ContainsFunc(s.status.Members, func(m cluster.Member) bool {
		return m.Name == s.stop.Node && m.Membership == cluster.FailedOver
	})
}

// isShared reports whether the stopping node has this kind of problem for new clients too.
func isShared(s situation) bool {
	return slices.ContainsFunc(s.status.ClientProblems, func(p cluster.HealthProblem) bool {
		return p.Kind == s.problem.Kind && slices.Contains(p.Nodes, s.stop.Node)
	})
}

// isAiling reports whether the stopping node has a problem that explains why replicas lag.
func isAiling(s situation) bool {
	return s.ownProblem() != "" || s.bucket().Map.AwaitingDisk[s.stop.Node] > 0
}

func isOwnStall(s situation) bool {
	return isOwn(s) && s.ownProblem() == cluster.NodeNotPersisting
}

func isFullOfCaches(s situation) bool { return s.onlyCachesFill(s.problem.Node) }
func isOfFullCache(s situation) bool {
	return slices.ContainsFunc(s.bucket().OutOfMemory, s.onlyCachesFill)
}

// onlyCachesFill reports whether a node is full for no other reason than that caches have run out
// of memory there.
func (s situation) onlyCachesFill(node string) (isFull bool) {
	for _, b := range s.status.Buckets {
		if slices.Contains(b.OutOfMemory, node) {
			if b.Eviction != cluster.AutoDelete {
				return false
			}
			isFull = true
		}
	}
	return isFull
}

// lasting lists the kinds of warning that don't block permission to stop a machine. A working
// machine can have these warnings for weeks. Often all machines have the same one, and the cure is
// to reboot them in turn, so blocking would prevent the cure.
//
// [cluster.WarningUnpersisted], which means that a node's disk is lagging, is here for a different
// reason. Blocking on it is unnecessary, because permission is only given once the other nodes have
// written their changes to disk.
var lasting = []cluster.WarningKind{
	cluster.WarningDisk, cluster.WarningMemory, cluster.WarningQuota, cluster.WarningConnections,
	cluster.WarningClock, cluster.WarningEngine, cluster.WarningCompaction, cluster.WarningOpenFiles,
	cluster.WarningCertificate, cluster.WarningUnchecked, cluster.WarningUnpersisted,
}

// isWarning reports whether a problem blocks permission to stop although [cluster.Settled] holds.
func isWarning(p problems.Problem) bool {
	if p.Kind == cluster.ProblemWarning {
		return !slices.Contains(lasting, p.Warning.Kind) && !slices.Contains(lasting, p.Warning.Subkind)
	}
	return p.Kind == cluster.ProblemSlow || p.Kind == cluster.ProblemErasing || p.Kind == cluster.ProblemDiffering
}
