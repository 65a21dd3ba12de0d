package dcp

// Deprecated aliases. The alias Link is declared in events.go.
type (
	// LinkUp is a [ReplicationUp].
	//
	// Deprecated: use ReplicationUp.
	LinkUp = ReplicationUp
	// LinkCrashed is a [ReplicationCrashed].
	//
	// Deprecated: use ReplicationCrashed.
	LinkCrashed = ReplicationCrashed
	// LinkFenced is a [ReplicationFenced].
	//
	// Deprecated: use ReplicationFenced.
	LinkFenced = ReplicationFenced
	// LinkGaveUp is a [ReplicationGaveUp].
	//
	// Deprecated: use ReplicationGaveUp.
	LinkGaveUp = ReplicationGaveUp
	// LinkError is a [ReplicationError].
	//
	// Deprecated: use ReplicationError.
	LinkError = ReplicationError
	// LinkStatus is a [ReplicationStatus].
	//
	// Deprecated: use ReplicationStatus.
	LinkStatus = ReplicationStatus
)

// ErrNoLink is [ErrNoReplication].
//
// Deprecated: use ErrNoReplication.
var ErrNoLink = ErrNoReplication

// Count is [Manager.TrackTraffic].
//
// Deprecated: use TrackTraffic.
func (m *Manager) Count(vbs []uint16) { m.TrackTraffic(vbs) }

// Carried is [Manager.TrafficBytes].
//
// Deprecated: use TrafficBytes.
func (m *Manager) Carried() uint64 { return m.TrafficBytes() }
