package engine

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/bits"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// subdocClient is a client that asks for parts of documents, all in one vbucket.
type subdocClient struct {
	*peer
	vb uint16
}

func newParts(t *testing.T) (*bucket, *subdocClient) {
	b := createServing(t)
	features := []mcbp.Feature{
		mcbp.FeatureXerror, mcbp.FeatureJSON, mcbp.FeatureXattr, mcbp.FeatureMutationSeqno, mcbp.FeatureAltRequest,
		mcbp.FeatureSyncReplication, mcbp.FeaturePreserveExpiry,
	}
	return b, &subdocClient{greeted(b, features...), 3}
}

func (c *subdocClient) do(op mcbp.Opcode, key, value string, extras ...byte) mcbp.Frame {
	return c.request(&mcbp.Packet{Opcode: op, Key: []byte(key), Value: []byte(value), Extras: extras})
}

func (c *subdocClient) request(request *mcbp.Packet) mcbp.Frame {
	request.VBucket = c.vb
	c.send(request.Frame())
	return c.until(request.Opcode, true)
}

// part is a line of the test's files: flags, a command, a path and a value.
type part struct {
	op          mcbp.Opcode
	flags       mcbp.SubdocPathFlags
	path, value string
}

var partFlags = map[string]mcbp.SubdocPathFlags{
	"mkdir": mcbp.SubdocCreatePath, "xattr": mcbp.SubdocXattr, "macro": mcbp.SubdocExpandMacros, "binary": mcbp.SubdocBinary,
}

// partCommands are the opcodes' names without SUBDOC_, and three for the whole document.
var partCommands = func() map[string]mcbp.Opcode {
	words := map[string]mcbp.Opcode{"get_document": mcbp.OpGet, "set_document": mcbp.OpSet, "delete_document": mcbp.OpDelete}
	for op := mcbp.OpSubdocGet; op <= mcbp.OpSubdocReplaceBody; op++ {
		words[strings.ToLower(strings.TrimPrefix(op.String(), "SUBDOC_"))] = op
	}
	return words
}()

func parsePart(t *testing.T, line string) (p part) {
	word, rest, _ := strings.Cut(line, " ")
	for partFlags[word] != 0 {
		p.flags |= partFlags[word]
		word, rest, _ = strings.Cut(rest, " ")
	}
	op, known := partCommands[word]
	require.Truef(t, known, "%s", line)
	p.op = op
	path, value, hasPath := strings.Cut(rest, " ")
	if op < mcbp.OpSubdocGet || (op >= mcbp.OpSubdocArrayPushLast && op <= mcbp.OpSubdocArrayAddUnique && !hasPath) {
		path, value = "", rest // of the whole document
	}
	p.path, p.value = path, value
	return p
}

var documentFlags = map[string]mcbp.SubdocFlags{
	"create": mcbp.SubdocCreate, "add": mcbp.SubdocAdd, "deleted": mcbp.SubdocAccessDeleted, "replica": mcbp.SubdocReplica,
	"create-as-deleted": mcbp.SubdocCreateAsDeleted, "revive": mcbp.SubdocRevive,
}

// multi encodes a request for several paths.
func multi(op mcbp.Opcode, key string, flags mcbp.SubdocFlags, list ...part) *mcbp.Packet {
	request := &mcbp.Packet{Opcode: op, Key: []byte(key)}
	if flags != 0 {
		request.Extras = []byte{byte(flags)}
	}
	for _, p := range list {
		request.Value = binary.BigEndian.AppendUint16(append(request.Value, byte(p.op), byte(p.flags)), uint16(len(p.path)))
		if op == mcbp.OpSubdocMultiMutation {
			request.Value = binary.BigEndian.AppendUint32(request.Value, uint32(len(p.value)))
		}
		request.Value = append(append(request.Value, p.path...), p.value...)
	}
	return request
}

// Commands for several parts, documents of all states, and extended attributes.
func TestSubdocOperations(t *testing.T) {
	_, c := newParts(t)
	datadriven.RunTest(t, "testdata/subdoc.txt", func(t *testing.T, d *datadriven.TestData) string {
		key, value := d.CmdArgs[0].Key, strings.TrimSuffix(d.Input, "\n")
		switch d.Cmd {
		case "set":
			return c.do(mcbp.OpSet, key, value, make([]byte, 8)...).Status().String()
		case "append":
			return c.do(mcbp.OpAppend, key, value).Status().String()
		case "increment":
			return c.do(mcbp.OpIncrement, key, "", append(make([]byte, 7), append([]byte{1}, make([]byte, 12)...)...)...).Status().String()
		case "delete":
			return c.do(mcbp.OpDelete, key, "").Status().String()
		case "get":
			got := c.do(mcbp.OpGet, key, "")
			if got.Status() != mcbp.StatusSuccess {
				return got.Status().String()
			}
			return string(got.Value())
		}
		op := map[string]mcbp.Opcode{"lookup": mcbp.OpSubdocMultiLookup, "mutate": mcbp.OpSubdocMultiMutation}[d.Cmd]
		var flags mcbp.SubdocFlags
		for _, arg := range d.CmdArgs[1:] {
			flags |= documentFlags[arg.Key]
		}
		var lines []string
		var list []part
		if value != "" {
			lines = strings.Split(value, "\n")
		}
		for _, line := range lines {
			list = append(list, parsePart(t, line))
		}
		return outcomes(c.request(multi(op, key, flags, list...)), lines)
	})
}

// outcomes prints an answer: its status, and the paths with an outcome of their own.
func outcomes(f mcbp.Frame, lines []string) string {
	out, rest := []string{f.Status().String()}, f.Value()
	say := func(i int, status mcbp.Status, value []byte) {
		word := string(value)
		switch {
		case status != mcbp.StatusSuccess:
			word = status.String()
		case word == "":
			word = "yes"
		}
		out = append(out, lines[i]+": "+word)
	}
	changes := f.Opcode() == mcbp.OpSubdocMultiMutation
	switch f.Status() {
	case mcbp.StatusSuccess, mcbp.StatusSubdocSuccessDeleted, mcbp.StatusSubdocMultiPathFailure, mcbp.StatusSubdocMultiPathFailureDeleted:
	default:
		return out[0]
	}
	for i := 0; len(rest) > 0; i++ {
		if changes {
			i, rest = int(rest[0]), rest[1:]
		}
		status := mcbp.Status(binary.BigEndian.Uint16(rest))
		if changes && status != mcbp.StatusSuccess {
			say(i, status, nil)
			break
		}
		size := binary.BigEndian.Uint32(rest[2:])
		say(i, status, rest[6:6+size])
		rest = rest[6+size:]
	}
	return strings.Join(out, "\n")
}

// The same table checks the package that knows paths. Here, every line is a request of its own.
func TestSubdocPaths(t *testing.T) {
	_, c := newParts(t)
	datadriven.RunTest(t, "../../dcp/kvnode/internal/subdoc/testdata/paths.txt", func(t *testing.T, d *datadriven.TestData) string {
		doc, commands, _ := strings.Cut(d.Input, "\n")
		var out strings.Builder
		for line := range strings.SplitSeq(strings.TrimSuffix(commands, "\n"), "\n") {
			require.Equal(t, mcbp.StatusSuccess, c.do(mcbp.OpSet, "k", doc, make([]byte, 8)...).Status())
			word, rest, _ := strings.Cut(line, " ")
			word, create := strings.CutSuffix(word, "+")
			one := parsePart(t, word+" "+rest)
			if create {
				one.flags = mcbp.SubdocCreatePath
			}
			fmt.Fprintf(&out, "%s: %s\n", line, c.single(one))
		}
		return out.String()
	})
}

// single sends a request for one path. It returns what was found, or the changed document and a
// counter's value.
func (c *subdocClient) single(one part) string {
	f := c.do(one.op, "k", one.path+one.value, append(binary.BigEndian.AppendUint16(nil, uint16(len(one.path))), byte(one.flags))...)
	switch {
	case f.Status() != mcbp.StatusSuccess:
		return f.Status().String()
	case one.op == mcbp.OpSubdocExists:
		return "yes"
	case one.op == mcbp.OpSubdocGet || one.op == mcbp.OpSubdocGetCount:
		return string(f.Value())
	}
	changed := string(c.do(mcbp.OpGet, "k", "").Value())
	if len(f.Value()) > 0 {
		return changed + " = " + string(f.Value())
	}
	return changed
}

// A macro expands to a value that is only known once the change is accepted: its CAS, in
// little-endian order, or its seqno.
func TestMacrosExpandToValuesOfTheMutation(t *testing.T) {
	_, c := newParts(t)
	const macro = mcbp.SubdocXattr | mcbp.SubdocExpandMacros
	request := multi(mcbp.OpSubdocMultiMutation, "k", mcbp.SubdocAdd,
		part{mcbp.OpSubdocDictUpsert, macro, "cas", `"${Mutation.CAS}"`}, part{
			mcbp.OpSubdocDictUpsert, macro, "seqno", `"${Mutation.seqno}"`,
		},
		part{mcbp.OpSubdocDictUpsert, macro, "sum", `"${Mutation.value_crc32c}"`}, part{mcbp.OpSubdocDictUpsert, 0, "a", "1"})
	for _, durability := range []*mcbp.Durability{nil, {Level: mcbp.DurabilityMajority}} {
		if durability != nil {
			request.Magic, request.Extras = mcbp.MagicFramingRequest, nil
			request.FramingExtras = durability.AppendInfo(nil)
		}
		changed := c.request(request)
		require.Equal(t, mcbp.StatusSuccess, changed.Status())
		lookup := func(path string) string {
			f := c.do(mcbp.OpSubdocGet, "k", path, 0, byte(len(path)), byte(mcbp.SubdocXattr))
			require.Equal(t, mcbp.StatusSuccess, f.Status())
			return string(f.Value())
		}
		assert.Equal(t, fmt.Sprintf(`"0x%016x"`, bits.ReverseBytes64(changed.CAS())), lookup("cas"))
		assert.Equal(t, fmt.Sprintf(`"0x%016x"`, changed.CAS()), lookup("$document.CAS"))
		assert.Equal(t, `"0x`+hex.EncodeToString(changed.Extras()[:8])+`"`, lookup("$document.vbucket_uuid"))
		assert.Equal(t, lookup("$document.value_crc32c"), lookup("sum"))
		assert.Equal(t, `"0x`+hex.EncodeToString(changed.Extras()[8:])+`"`, lookup("seqno"))
	}
}

// A subdoc mutation resets the expiry, unless the request asks to preserve it.
func TestASubdocMutationSetsTheExpiry(t *testing.T) {
	_, c := newParts(t)
	const far = 0xf0000000
	expiry := func() string {
		const path = "$document.exptime"
		return string(c.do(mcbp.OpSubdocGet, "k", path, 0, byte(len(path)), byte(mcbp.SubdocXattr)).Value())
	}
	change := func(extras, framing []byte) {
		request := multi(mcbp.OpSubdocMultiMutation, "k", 0, part{op: mcbp.OpSubdocDictUpsert, path: "a", value: "1"})
		if request.Extras = extras; framing != nil {
			request.Magic, request.FramingExtras = mcbp.MagicFramingRequest, framing
		}
		require.Equal(t, mcbp.StatusSuccess, c.request(request).Status())
	}
	long := binary.BigEndian.AppendUint32(nil, far)
	preserve := mcbp.FrameInfo{ID: mcbp.FrameInfoPreserveTTL}.Append(nil)
	require.Equal(t, mcbp.StatusSuccess, c.do(mcbp.OpSet, "k", "{}", append(make([]byte, 4), long...)...).Status())
	assert.Equal(t, fmt.Sprint(far), expiry())
	change(nil, preserve)
	assert.Equal(t, fmt.Sprint(far), expiry())
	change(nil, nil)
	assert.Equal(t, "0", expiry())
	change(long, nil)
	assert.Equal(t, fmt.Sprint(far), expiry())
}

// Parts can be read from a replica, which the active refuses to be.
func TestSubdocLookupsOnAReplica(t *testing.T) {
	b, c := newParts(t)
	require.Equal(t, mcbp.StatusSuccess, c.do(mcbp.OpSet, "k", `{"a":1}`, make([]byte, 8)...).Status())
	ask := func(flags mcbp.SubdocFlags) mcbp.Status {
		return c.request(multi(mcbp.OpSubdocMultiLookup, "k", flags, part{op: mcbp.OpSubdocGet, path: "a"})).Status()
	}
	assert.Equal(t, mcbp.StatusSuccess, ask(0))
	assert.Equal(t, mcbp.StatusNotMyVBucket, ask(mcbp.SubdocReplica))
	b.become(3, mcbp.VBucketReplica)
	assert.Equal(t, mcbp.StatusNotMyVBucket, ask(0))
	assert.Equal(t, mcbp.StatusSuccess, ask(mcbp.SubdocReplica))
}

// In a stream, a value begins with the extended attributes. A consumer takes what a producer sends,
// also for a deletion.
func TestExtendedAttributesPrecedeBodyInStreams(t *testing.T) {
	b, c := newParts(t)
	made := c.request(multi(mcbp.OpSubdocMultiMutation, "k", mcbp.SubdocAdd,
		part{mcbp.OpSubdocDictUpsert, mcbp.SubdocXattr, "_s", "1"}, part{mcbp.OpSubdocDictUpsert, mcbp.SubdocXattr, "u", "[2]"},
		part{mcbp.OpSubdocDictUpsert, 0, "a", "3"}))
	require.Equal(t, mcbp.StatusSuccess, made.Status())
	const system, user = "\x00\x00\x00\x05_s\x001\x00", "\x00\x00\x00\x06u\x00[2]\x00"

	producer := b.dcp("replication:out", kv.Producer)
	producer.send(mcbp.StreamRequest{VBucket: c.vb, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever}.Append(nil))
	mutation, err := mcbp.ParseMutation(producer.until(mcbp.OpDCPMutation, false))
	require.NoError(t, err)
	assert.Equal(t, "\x00\x00\x00\x13"+system+user+`{"a":3}`, string(mutation.Value))
	assert.Equal(t, mcbp.DatatypeJSON|mcbp.DatatypeXattr, mutation.Datatype)

	b.become(4, mcbp.VBucketReplica)
	consumer := b.dcp("replication:in", kv.Consumer)
	request := consumer.feed(4, 0)
	out := mcbp.SnapshotMarker{
		VBucket: 4, Opaque: request.Opaque, Version: mcbp.MarkerV20, Start: 0, End: 2, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint,
	}.Append(nil)
	mutation.VBucket, mutation.Opaque = 4, request.Opaque
	out = mutation.Append(out)
	gone := mcbp.Deletion{
		VBucket: 4, Opaque: request.Opaque, Version: mcbp.DeletionV2, BySeqno: 2, RevSeqno: 1, CAS: 1 << 16, DeleteTime: 1,
		Key: append(mcbp.AppendCollectionID(nil, 0), "gone"...), Value: []byte("\x00\x00\x00\x09" + system), Datatype: mcbp.DatatypeXattr,
	}
	consumer.send(gone.Append(out))
	eventually(t, "both have arrived", func() bool {
		info, err := b.VBucketDetails(t.Context(), 4)
		require.NoError(t, err)
		return info.HighSeqno == 2
	})
	b.become(4, mcbp.VBucketActive)
	c.vb = 4
	for key, status := range map[string]mcbp.Status{"k": mcbp.StatusSuccess, "gone": mcbp.StatusSubdocSuccessDeleted} {
		f := c.request(multi(mcbp.OpSubdocMultiLookup, key, mcbp.SubdocAccessDeleted, part{mcbp.OpSubdocGet, mcbp.SubdocXattr, "_s", ""}))
		assert.Equal(t, status, f.Status())
		assert.Equal(t, "\x00\x00\x00\x00\x00\x011", string(f.Value()))
	}
}

// Changes without a CAS start over from the new version if another change came first.
func TestNoSubdocMutationIsLost(t *testing.T) {
	const clients, changes = 4, 25
	b, c := newParts(t)
	require.Equal(t, mcbp.StatusSuccess, c.do(mcbp.OpSet, "k", "{}", make([]byte, 8)...).Status())
	failed := make(chan error, clients)
	for range clients {
		client := connect(t, b.node.endpoint, b.name)
		defer func() { _ = client.Close() }()
		go func() {
			for range changes {
				request := multi(mcbp.OpSubdocMultiMutation, "k", 0, part{op: mcbp.OpSubdocCounter, path: "n", value: "1"})
				request.VBucket = c.vb
				if f, err := client.Do(t.Context(), request); err != nil || f.Status() != mcbp.StatusSuccess {
					failed <- fmt.Errorf("%v: %w", f, err)
					return
				}
			}
			failed <- nil
		}()
	}
	for range clients {
		assert.NoError(t, <-failed)
	}
	assert.Equal(t, fmt.Sprintf(`{"n":%d}`, clients*changes), string(c.do(mcbp.OpGet, "k", "").Value()))
}

// Extended attributes of the system have a megabyte of their own. Those of users share the limit of
// the document.
func TestExtendedAttributesHaveLimits(t *testing.T) {
	long.Only(t)
	_, c := newParts(t)
	for _, one := range []struct {
		key  string
		size int
		want mcbp.Status
	}{{"_s", 1<<20 - 100, mcbp.StatusSuccess}, {"_s", 1 << 20, mcbp.StatusTooBig}, {"u", 1 << 20, mcbp.StatusSuccess}} {
		value := `"` + strings.Repeat("x", one.size) + `"`
		f := c.request(multi(mcbp.OpSubdocMultiMutation, "k", mcbp.SubdocCreate, part{
			mcbp.OpSubdocDictUpsert, mcbp.SubdocXattr, one.key, value,
		}))
		assert.Equal(t, one.want, f.Status(), "%s: %d", one.key, one.size)
	}
}

// Parts of a locked document can be read by all, but changed only with the lock's CAS. 7.6 refuses
// to read them too.
func TestSubdocOperationsOnALockedDocument(t *testing.T) {
	b, c := newParts(t)
	require.Equal(t, mcbp.StatusSuccess, c.do(mcbp.OpSet, "k", `{"a":1}`, make([]byte, 8)...).Status())
	locked := c.do(mcbp.OpGetLocked, "k", "", 0, 0, 0, 30)
	require.Equal(t, mcbp.StatusSuccess, locked.Status())
	get, set := part{op: mcbp.OpSubdocGet, path: "a"}, part{op: mcbp.OpSubdocReplace, path: "a", value: "2"}
	ask := func(op mcbp.Opcode, flags mcbp.SubdocFlags, cas uint64, one part) mcbp.Status {
		request := multi(op, "k", flags, one)
		request.CAS = cas
		return c.request(request).Status()
	}
	read := mcbp.StatusSuccess
	if b.node.is76(t) {
		read = mcbp.StatusLocked
	}
	assert.Equal(t, read, ask(mcbp.OpSubdocMultiLookup, 0, 0, get))
	assert.Equal(t, mcbp.StatusLocked, ask(mcbp.OpSubdocMultiMutation, 0, 0, set))
	assert.Equal(t, mcbp.StatusLocked, ask(mcbp.OpSubdocMultiMutation, 0, 5, set))
	assert.Equal(t, mcbp.StatusKeyExists, ask(mcbp.OpSubdocMultiMutation, mcbp.SubdocAdd, 0, set))
	assert.Equal(t, mcbp.StatusSuccess, ask(mcbp.OpSubdocMultiMutation, 0, locked.CAS(), set))
	assert.Equal(t, mcbp.StatusSuccess, ask(mcbp.OpSubdocMultiMutation, 0, 0, set), "the change has ended the lock")
}
