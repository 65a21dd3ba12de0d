package record

import (
	"slices"
	"strings"
)

// Key is the key of a record in the table.
type Key struct{ text string }

func (k Key) String() string { return k.text }

// Family is a kind of record of which a store has many, such as one for each bucket. Their keys
// consist of the family's prefix and a name.
type Family struct{ prefix string }

// Of returns the key of the record with a name.
func (f Family) Of(name string) Key { return Key{f.prefix + name} }

// Prefix returns what all keys of the family start with.
func (f Family) Prefix() string { return f.prefix }

// Name returns the name in a key, and whether the key belongs to the family.
func (f Family) Name(key string) (name string, ok bool) { return strings.CutPrefix(key, f.prefix) }

// Row is a row of the table.
type Row struct {
	// Prefix is a record's key, or a family's prefix, which ends in a slash.
	Prefix string
	// Mirrored means that each agent keeps a copy, which replaces an older one in the store: see
	// package mirror.
	Mirrored bool
	Restore  Restore
}

// Restore says what happens to a record if the store is replaced with an older copy of itself, and
// no agent has a newer version of the record.
type Restore string

const (
	// GoesBack means that the old value applies again.
	GoesBack Restore = "goes back"
	// Corrected means that the old value would do harm, so the manager checks or corrects it before
	// it acts on it. Most of that happens in bucketadmin/older_store.go.
	Corrected Restore = "corrected"
	// Rewritten means that store.Restore writes a new value instead of the backup's.
	Rewritten Restore = "rewritten"
)

var table []Row

func one(key string, isMirrored bool, restore Restore) Key {
	table = append(table, Row{key, isMirrored, restore})
	return Key{key}
}

func many(prefix string, isMirrored bool, restore Restore) Family {
	table = append(table, Row{prefix, isMirrored, restore})
	return Family{prefix}
}

// Table returns all rows.
func Table() []Row { return slices.Clone(table) }

// Find looks up a key that comes from a store or from an agent. Its results are zero if the table
// lacks the key, as it may if a later release has written the record.
func Find(key string) (Key, Row) {
	for _, row := range table {
		if key == row.Prefix || (strings.HasSuffix(row.Prefix, "/") && strings.HasPrefix(key, row.Prefix)) {
			return Key{key}, row
		}
	}
	return Key{}, Row{}
}
