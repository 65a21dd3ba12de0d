package verify

import (
	"cmp"
	"fmt"
	"strconv"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Collections lists the collections that exist in one copy of a vbucket. It maps each collection's
// ID to the seqno at which that collection was created or last flushed.
type Collections map[uint32]uint64

// ParseCollections extracts a vbucket's collections from the engine's reply to the stats request
// "collections-details".
func ParseCollections(vb uint16, stats map[string]string) (Collections, error) {
	prefix := stat.OfVBucket(vb, "")
	if stats[prefix+"manifest:uid"] == "" {
		return nil, fmt.Errorf("the collections of vb %d are not reported", vb)
	}
	collections := Collections{}
	for key := range stats {
		var id uint32
		if _, err := fmt.Sscanf(key, prefix+"0x%x:name", &id); err == nil { // a dropped collection has no name
			start := cmp.Or(stats[fmt.Sprintf("%s%#x:start_seqno", prefix, id)], "0") // embedded nodes have none
			if collections[id], err = strconv.ParseUint(start, 10, 64); err != nil {
				return nil, fmt.Errorf("the first seqno of collection %#x: %w", id, err)
			}
		}
	}
	return collections, nil
}

// In returns the documents that still belong to one of the given collections. It leaves out those
// whose collection has been dropped, or has been flushed since they were written.
func (d Documents) In(collections Collections) Documents {
	isGone := func(doc Document) bool {
		id, _, err := mcbp.SplitCollection([]byte(doc.Key))
		start, exists := collections[id]
		return err == nil && (!exists || doc.Seqno < start)
	}
	return Documents{End: d.End, All: func(yield func(Document, error) bool) {
		for doc, err := range d.All {
			if (err != nil || !isGone(doc)) && !yield(doc, err) {
				return
			}
		}
	}}
}
