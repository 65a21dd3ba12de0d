package health

import "github.com/shearpin/shearpin/rebalance/cluster"

// WhyNoRoom returns why a node couldn't rebuild a copy of a bucket even if the old copy were
// deleted first, or "" if no reason is known.
//
// Failing writes alone are no such reason. A damaged file causes them too, and deleting that copy
// is then the cure.
func (m *Monitor) WhyNoRoom(node, bucket string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.known[node]
	switch disk, isKnown := n.DiskSpace(); {
	case isKnown && disk.Free < minFreeDisk:
		return "its disk is full"
	case n.Machine.Unwritable != "":
		return n.Machine.Unwritable
	case n.Refuses != "":
		return n.Refuses
	case m.usage[node][bucket].Disk.Error != "", n.OnlyLacksMemoryFor(bucket), n.Problem == cluster.NodeNotPersisting:
		return n.Reason
	}
	return ""
}
