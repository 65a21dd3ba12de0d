package health

import (
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
)

// This file interprets the measurements that agents report about their hosts.

// Machine is the latest report of a node's agent about its machine. It is zero if there is no
// agent.
type Machine struct {
	Reported bool
	// Memory is the memory available to the engine, and Disk the file system of its folder.
	Memory, Disk hoststat.Space
	// ClockOffset is a lower bound on how far the machine's clock is ahead of the manager's. It is
	// negative if the clock is behind.
	ClockOffset time.Duration
	// Problem, Lookups and Unwritable are as in [hoststat.Report].
	Problem, Lookups, Unwritable string
	// FewFiles means that Problem is about the engine's limit on open files.
	FewFiles bool
	// HasUsers and LacksUsers are as in [hoststat.Report].
	HasUsers, LacksUsers bool
	// Stop is as in [Report], with its deadline converted to the manager's clock.
	Stop handover.Stop
	// expiring is as in [Report], or nil if that list is empty. It is a pointer so that Machine
	// values are comparable.
	expiring *[]cluster.CertificateExpiry
}

// Expiring returns the certificates on the machine that expire soon.
func (m Machine) Expiring() []cluster.CertificateExpiry {
	if m.expiring == nil {
		return nil
	}
	return *m.expiring
}

// Report is what an agent says about its machine.
type Report struct {
	hoststat.Report
	// Stop is set if a program on the machine has announced that it is about to stop the node's
	// engine.
	Stop handover.Stop `json:"stop,omitzero"`
	// Expiring lists the machine's certificates that expire soon.
	Expiring []cluster.CertificateExpiry `json:"expiring,omitempty"`
}

// reading is an agent's report, with the times at which it was requested and received.
type reading struct {
	Report
	asked, answered time.Time
}

// DiskSpace returns the file system with the least room among those that hold the node's buckets.
// If the node has no buckets, it returns the file system of the engine's folder. The result's Size
// is 0 if only the free space is known.
func (n Node) DiskSpace() (space hoststat.Space, known bool) {
	if n.DiskFreeKnown {
		return hoststat.Space{Size: n.DiskSize, Free: n.DiskFree}, true
	}
	return n.Machine.Disk, n.Machine.Disk.Size > 0
}

// Warning thresholds for usage, in percent. The alerts use the same values.
const (
	diskWarning        = 90
	memoryWarning      = 85
	connectionsWarning = 90
)

// Warnings returns warnings about low resources and other problems on the machine of a
// node that is up.
func (n Node) Warnings() (all []cluster.NodeWarning) {
	if n.State != cluster.NodeUp {
		return nil
	}
	warn := func(kind cluster.WarningKind, format string, args ...any) {
		all = append(all, cluster.NodeWarning{Node: n.Name, Kind: kind, Text: fmt.Sprintf(format, args...)})
	}
	if disk, _ := n.DiskSpace(); percentUsed(disk) >= diskWarning {
		warn(cluster.WarningDisk, "its disk is %d%% full, with %s left", percentUsed(disk), printable.Size(disk.Free))
	}
	memory := n.Machine.Memory
	if percentUsed(memory) >= memoryWarning {
		warn(cluster.WarningMemory, "its machine uses %d%% of its memory, with %s left", percentUsed(memory), printable.Size(memory.Free))
	}
	if why := OversizedQuotas(n.MemoryQuota, memory.Size); why != "" {
		warn(cluster.WarningQuota, "%s", why)
	}
	for i, pool := range []cluster.ConnectionPool{n.Connections.User, n.Connections.System} {
		if pool.Limit > 0 && 100*pool.Open >= connectionsWarning*pool.Limit {
			warn(cluster.WarningConnections, "its engine has %d of at most %d %s connections",
				pool.Open, pool.Limit, []string{"user", "system"}[i])
		}
	}
	if vbstream.SkipsUnreadable(n.Version) {
		warn(cluster.WarningEngine, "upgrade its engine: %s", vbstream.SkipWarning)
	}
	if n.Machine.Problem != "" {
		warn(cluster.WarningConfiguration, "%s", printable.Line(n.Machine.Problem))
		if n.Machine.FewFiles {
			all[len(all)-1].Subkind = cluster.WarningOpenFiles
		}
	}
	if n.lookups != "" {
		warn(cluster.WarningResolver, "the manager's name lookups %s", printable.Line(n.lookups))
	}
	if n.Machine.Lookups != "" {
		warn(cluster.WarningResolver, "its agent's name lookups %s", printable.Line(n.Machine.Lookups))
	}
	switch offset := n.Machine.ClockOffset; {
	case offset > clocks.WarningOffset:
		warn(cluster.WarningClock, "its clock is %v ahead of the manager's", offset.Round(100*time.Millisecond))
	case offset < -clocks.WarningOffset:
		warn(cluster.WarningClock, "its clock is %v behind the manager's", -offset.Round(100*time.Millisecond))
	}
	return all
}

func percentUsed(s hoststat.Space) uint64 {
	return 100 * (s.Size - min(s.Free, s.Size)) / max(s.Size, 1)
}

// OversizedQuotas says why the sum of a node's quotas doesn't fit its machine, or returns "".
// memory is 0 if it is unknown. Quotas may take 80 % of the memory, or all but 1 GiB if that is
// more.
func OversizedQuotas(quotas, memory uint64) string {
	limit := max(memory/5*4, memory-min(memory, 1<<30))
	if memory == 0 || quotas <= limit {
		return ""
	}
	return fmt.Sprintf("its quotas add up to %s, but its machine has %s of memory, "+
		"of which buckets should get at most %s; the engine may be killed when they fill up",
		printable.Size(quotas), printable.Size(memory), printable.Size(limit))
}
