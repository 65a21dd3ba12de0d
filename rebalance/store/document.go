package store

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// SchemaVersion is the version of the format in which this package reads and writes documents. It
// refuses documents of any other version. The store as a whole has a separate version.
const SchemaVersion = 1

// BucketDoc is the store's record of a bucket: its map, its nodes and its collections. The bucket's
// earlier maps are stored separately.
//
// If the store is replaced with an older copy, such as a backup, the record may be outdated. The
// manager deals with that as follows:
//
//   - It changes no bucket until it has compared the record with the nodes, because applying an
//     outdated map could give a vbucket a second active. If the nodes have a newer map, the record
//     must be rebuilt from that map. This is called adopting the bucket.
//   - It corrects the Clients and Collections fields even without an adoption. It refreshes Clients
//     anyway, and merges Collections with the nodes' manifests.
//   - If a bucket was deleted after the copy was made, the manager creates the bucket again, and
//     reports that all its documents are lost.
//   - If a bucket was created after the copy was made, the manager doesn't know the bucket until it
//     is adopted.
type BucketDoc struct {
	// Name and UUID identify the bucket. If a bucket is deleted and created again, it
	// gets a new UUID.
	Name, UUID string
	// VBuckets is the number of vbuckets, which never changes. Map is either nil or has
	// this many chains.
	VBuckets int
	// Replicas is the number of replicas that each vbucket should have.
	Replicas int
	// Servers are the nodes that hold the bucket, including those that are joining or leaving.
	Servers []string
	// Map is the current map; nil until there is one.
	Map vbmap.Map
	// Target is the fast-forward map: the goal of the running or interrupted rebalance. Nil if
	// there is none.
	Target vbmap.Map
	// Clients is additional information for clients. It is stored here so that a change gives the
	// document a new revision: clients ignore a configuration whose revision they have already
	// seen.
	Clients ClientInfo
	// Collections is the newest manifest of the bucket's scopes and collections, as JSON. Nil until
	// a client has changed the scopes or collections.
	Collections []byte
	// Epoch is the highest epoch that has claimed the bucket; writes of lower ones are refused.
	Epoch uint64
	// Revision grows with every write. The store sets it; it is ignored in writes.
	Revision uint64
}

// ClientInfo is the information about a bucket that is advertised to clients along with its map.
type ClientInfo struct {
	// Capabilities are the bucket capabilities that all servers of the bucket support, sorted; nil
	// until the servers have been queried.
	Capabilities []string `json:"capabilities,omitempty"`
	// Management is the host:port at which a manager serves clients; empty if none does.
	Management string `json:"management,omitempty"`
	// External is the host:port for clients in another network; empty if it is the same as
	// Management.
	External string `json:"external,omitempty"`
}

// Clone returns a deep copy of d.
func (d BucketDoc) Clone() BucketDoc {
	d.Clients.Capabilities = slices.Clone(d.Clients.Capabilities)
	d.Collections = slices.Clone(d.Collections)
	d.Servers = slices.Clone(d.Servers)
	d.Map = d.Map.Clone()
	d.Target = d.Target.Clone()
	return d
}

// validate returns an error if d is invalid and must not be stored.
func (d BucketDoc) validate() error {
	switch {
	case d.Name == "":
		return errors.New("bucket without a name")
	case d.VBuckets < 1 || d.VBuckets > vbmap.MaxVBuckets:
		return fmt.Errorf("%d vbuckets", d.VBuckets)
	case d.Replicas < 0 || d.Replicas > vbmap.MaxReplicas:
		return fmt.Errorf("%d replicas", d.Replicas)
	}
	rules := vbmap.Rules{VBuckets: d.VBuckets}
	if d.Map != nil {
		if err := vbmap.Validate(d.Map, rules); err != nil {
			return fmt.Errorf("map: %w", err)
		}
	}
	if d.Target != nil {
		if err := vbmap.Validate(d.Target, rules); err != nil {
			return fmt.Errorf("target: %w", err)
		}
	}
	return nil
}

// CorruptError means that a document or a file is unreadable. Its field Key says which, and it
// wraps the cause, which is in its field Err.
type CorruptError = record.CorruptError

// document is the JSON form of a [BucketDoc]. To save space, its chains hold indexes into the Nodes
// field instead of names, with -1 for an empty slot.
type document struct {
	Schema   int        `json:"schema"`
	Name     string     `json:"name"`
	UUID     string     `json:"uuid"`
	VBuckets int        `json:"vbuckets"`
	Replicas int        `json:"replicas"`
	Epoch    uint64     `json:"epoch"`
	Nodes    []string   `json:"nodes"`
	Servers  []int      `json:"servers"`
	Map      [][]int    `json:"map,omitempty"`
	Target   [][]int    `json:"target,omitempty"`
	Clients  ClientInfo `json:"clients,omitzero"`
	// If Collections is missing, the manifest is read from the nodes.
	Collections json.RawMessage `json:"collections,omitempty"`
}

const undefinedNode = -1

func encode(d BucketDoc) ([]byte, error) {
	names := nodeIndex{}
	stored := document{
		Schema: SchemaVersion, Name: d.Name, UUID: d.UUID, VBuckets: d.VBuckets, Replicas: d.Replicas, Epoch: d.Epoch,
		Servers: names.chain(d.Servers), Clients: d.Clients, Collections: d.Collections,
	}
	// Encode the maps by hand: each commit writes both, and encoding/json would take
	// several times as long.
	maps := names.appendMap(make([]byte, 0, (len(d.Map)+len(d.Target))*(len("[0],")+d.Replicas*len("1,"))), "map", d.Map)
	maps = names.appendMap(maps, "target", d.Target)
	stored.Nodes = names.list()
	text, err := json.Marshal(stored)
	if err != nil {
		return nil, err
	}
	return append(append(text[:len(text)-1], maps...), '}'), nil
}

// nodeIndex numbers node names in order of appearance.
type nodeIndex map[string]int

func (ni nodeIndex) chain(nodes []string) []int { return ni.add(make([]int, 0, len(nodes)), nodes) }

func (ni nodeIndex) add(numbers []int, nodes []string) []int {
	for _, node := range nodes {
		if node == vbmap.Undefined {
			numbers = append(numbers, undefinedNode)
			continue
		}
		number, ok := ni[node]
		if !ok {
			number = len(ni)
			ni[node] = number
		}
		numbers = append(numbers, number)
	}
	return numbers
}

// appendMap appends m to the JSON object in text, under the name field. It appends
// nothing if m is empty.
func (ni nodeIndex) appendMap(text []byte, field string, m vbmap.Map) []byte {
	if len(m) == 0 {
		return text
	}
	text = fmt.Appendf(text, ",%q:", field)
	before, numbers := byte('['), []int(nil)
	for _, chain := range m {
		text = append(text, before, '[')
		numbers = ni.add(numbers[:0], chain)
		for i, number := range numbers {
			if i > 0 {
				text = append(text, ',')
			}
			text = strconv.AppendInt(text, int64(number), 10)
		}
		text, before = append(text, ']'), ','
	}
	return append(text, ']')
}

func (ni nodeIndex) chains(m vbmap.Map) [][]int {
	if m == nil {
		return nil
	}
	chains, all := make([][]int, len(m)), make([]int, 0, len(m)*2)
	for vb, chain := range m {
		from := len(all)
		all = ni.add(all, chain)
		chains[vb] = all[from:]
	}
	return chains
}

func (ni nodeIndex) list() []string {
	names := make([]string, len(ni))
	for name, number := range ni {
		names[number] = name
	}
	return names
}

func decode(key string, value []byte, revision uint64) (BucketDoc, error) {
	corrupt := func(err error) (BucketDoc, error) { return BucketDoc{}, &CorruptError{Key: key, Err: err} }
	var stored document
	if err := json.Unmarshal(value, &stored); err != nil {
		return corrupt(err)
	}
	if stored.Schema != SchemaVersion {
		return BucketDoc{}, &SchemaError{Key: key, Found: stored.Schema}
	}
	d := BucketDoc{
		Name: stored.Name, UUID: stored.UUID, VBuckets: stored.VBuckets, Replicas: stored.Replicas, Epoch: stored.Epoch,
		Clients: stored.Clients, Collections: stored.Collections, Revision: revision,
	}
	var err error
	if d.Servers, err = named(stored.Servers, stored.Nodes); err != nil {
		return corrupt(fmt.Errorf("servers: %w", err))
	}
	if d.Map, err = namedMap(stored.Map, stored.Nodes); err != nil {
		return corrupt(fmt.Errorf("map: %w", err))
	}
	if d.Target, err = namedMap(stored.Target, stored.Nodes); err != nil {
		return corrupt(fmt.Errorf("target: %w", err))
	}
	if err := d.validate(); err != nil {
		return corrupt(err)
	}
	return d, nil
}

func named(numbers []int, nodes []string) ([]string, error) {
	names := make([]string, len(numbers))
	for i, number := range numbers {
		switch {
		case number == undefinedNode:
			names[i] = vbmap.Undefined
		case number < 0 || number >= len(nodes):
			return nil, fmt.Errorf("node index %d is not below the node count %d", number, len(nodes))
		default:
			names[i] = nodes[number]
		}
	}
	return names, nil
}

func namedMap(chains [][]int, nodes []string) (vbmap.Map, error) {
	if chains == nil {
		return nil, nil
	}
	m := make(vbmap.Map, len(chains))
	for vb, numbers := range chains {
		names, err := named(numbers, nodes)
		if err != nil {
			return nil, fmt.Errorf("vb %d: %w", vb, err)
		}
		m[vb] = names
	}
	return m, nil
}

// documentCache keeps each bucket's [BucketDoc] in decoded form, as it was last read or written. A
// rebalance needs that document for every move, and decoding a large document can take longer than
// moving a small vbucket.
//
// The cache saves only the decoding, not the read. Callers always read the store first, and the
// cached document is only used if it has the revision that they have read. The zero value is an
// empty cache.
type documentCache struct {
	mu    sync.Mutex
	byKey map[string]BucketDoc
}

// decode returns the document that is stored under a key. It must not be modified.
func (d *documentCache) decode(key string, value []byte, revision uint64) (BucketDoc, error) {
	d.mu.Lock()
	known := d.byKey[key]
	d.mu.Unlock()
	if known.Revision == revision {
		return known, nil
	}
	doc, err := decode(key, value, revision)
	if err == nil {
		d.keep(key, doc)
	}
	return doc, err
}

// keep adds a document to the cache, unless the cache already has that revision or a later one. The
// document must be exactly what decoding the stored value would produce. The caller must not modify
// it afterwards.
func (d *documentCache) keep(key string, doc BucketDoc) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byKey == nil {
		d.byKey = map[string]BucketDoc{}
	}
	if d.byKey[key].Revision < doc.Revision {
		d.byKey[key] = doc
	}
}

func (d *documentCache) forget(key string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.byKey, key)
}
