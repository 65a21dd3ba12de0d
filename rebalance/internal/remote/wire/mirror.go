package wire

// Mirror is an agent's copy of the store's records, or a part of it: see package mirror.
type Mirror struct {
	// Origin is the UUID that the cluster had when it first mirrored a record. Unlike the cluster's
	// current UUID, it survives adoptions and recoveries. It is empty if the agent has no copy.
	Origin string `json:"origin,omitempty"`
	// Records has the records by their keys in the store.
	Records map[string]Mirrored `json:"records,omitempty"`
}

// Mirrored is one version of a key's value. Value is nil if the key has been deleted.
type Mirrored struct {
	Version
	Value []byte `json:"value,omitempty"`
}

// Version is the place of a value in the history of its record. The zero Version is older than all
// others.
type Version struct {
	// Count is the number of changes that have led to the value.
	Count uint64 `json:"count"`
	// Digest identifies the value.
	Digest string `json:"digest"`
	// Lineage has the IDs of the latest ancestors, followed by this version's own.
	Lineage []string `json:"lineage"`
}
