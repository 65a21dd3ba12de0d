package mirror

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

type (
	// Copy is what an agent keeps.
	Copy = wire.Mirror
	// Record is one record of a [Copy].
	Record = wire.Mirrored
	// Version is the version of a [Record].
	Version = wire.Version
)

// maxLineage bounds [Version].Lineage. A version that is further behind than that counts as an
// ancestor.
const maxLineage = 64

func digestOf(value []byte) string {
	sum := sha256.Sum256(value)
	return hex.EncodeToString(sum[:8])
}

func idOf(v Version) string {
	if len(v.Lineage) == 0 {
		return ""
	}
	return v.Lineage[len(v.Lineage)-1]
}

// covers reports whether v is the other version, or descends from it.
func covers(v, other Version) bool {
	return other.Count == 0 || slices.Contains(v.Lineage, idOf(other)) || v.Count >= other.Count+maxLineage
}

// successor returns the version of a value that replaces v, and also the given rival versions.
func successor(v Version, digest string, rivals ...Version) Version {
	var lineage []string
	for _, ancestor := range append(slices.Clone(rivals), v) {
		v.Count = max(v.Count, ancestor.Count)
		ids := ancestor.Lineage[max(0, len(ancestor.Lineage)-maxLineage+1):]
		lineage = append(slices.DeleteFunc(lineage, func(id string) bool { return slices.Contains(ids, id) }), ids...)
	}
	return Version{Count: v.Count + 1, Digest: digest, Lineage: append(lineage, digestOf([]byte(idOf(v)+digest)))}
}
