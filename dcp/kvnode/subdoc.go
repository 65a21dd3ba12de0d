package kvnode

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/subdoc"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// subdocCommand handles commands for parts of documents: paths in JSON and extended attributes.
func (c *conn) subdocCommand(b *bucket, f mcbp.Frame) *mcbp.Packet {
	r, status := parseSubdoc(f, c.features.has(mcbp.FeatureXattr))
	if status != mcbp.StatusSuccess {
		return c.answer(f, status)
	}
	if r.changes {
		return c.changeParts(b, f, r)
	}
	return c.lookupParts(b, f, r)
}

// lookupParts answers a read-only sub-document request.
func (c *conn) lookupParts(b *bucket, f mcbp.Frame, r *subdocRequest) *mcbp.Packet {
	find := (*vbucket).read
	switch deleted := r.has(mcbp.SubdocAccessDeleted); {
	case r.has(mcbp.SubdocReplica) && deleted:
		find = (*vbucket).newestReplica
	case r.has(mcbp.SubdocReplica):
		find = (*vbucket).readReplica
	case deleted:
		find = (*vbucket).readDeleted
	}
	it, status := c.find(b, f, find)
	if status != mcbp.StatusSuccess {
		return c.refuse(f, status)
	}
	d, status := it.open(b.vb(f.VBucket()).uuid(), c.node.opts.Now())
	switch {
	case f.CAS() != 0 && f.CAS() != it.cas:
		status = mcbp.StatusKeyExists
	case r.has(mcbp.SubdocRevive) && !it.deleted:
		status = mcbp.StatusSubdocNotDeleted
	}
	if status != mcbp.StatusSuccess {
		return c.answer(f, status)
	}
	if r.single {
		return c.singlePathResponse(f, d, &r.paths[0])
	}
	return c.multiPathResponse(f, d, r.paths)
}

// singlePathResponse answers with the value at one path.
func (c *conn) singlePathResponse(f mcbp.Frame, d *openDocument, path *subdocPath) *mcbp.Packet {
	found, status := d.lookup(path)
	if status != mcbp.StatusSuccess {
		return c.answer(f, status)
	}
	p := mcbp.Response(f, mcbp.StatusSuccess)
	if d.it.deleted {
		p.Status = mcbp.StatusSubdocSuccessDeleted
	}
	p.Value, p.CAS = found, d.it.cas
	if len(found) > 0 && !path.has(mcbp.SubdocBinary) {
		p.Datatype = mcbp.DatatypeJSON & c.features.datatypes()
	}
	return p
}

// maxParts is the maximum size, in bytes, of the answer to a sub-document lookup with several
// paths. The answer could otherwise be many times larger than the document, because each path can
// select the same large part of it.
const maxParts = 3 * maxValue

// multiPathResponse answers with a status and a value for each path.
func (c *conn) multiPathResponse(f mcbp.Frame, d *openDocument, paths []subdocPath) *mcbp.Packet {
	p := mcbp.Response(f, mcbp.StatusSuccess)
	for i := range paths {
		found, status := d.lookup(&paths[i])
		if status != mcbp.StatusSuccess {
			p.Status = mcbp.StatusSubdocMultiPathFailure
			found = nil
		}
		if len(p.Value)+len(found) > maxParts {
			return c.answer(f, mcbp.StatusTooBig)
		}
		p.Value = binary.BigEndian.AppendUint16(p.Value, uint16(status))
		p.Value = binary.BigEndian.AppendUint32(p.Value, uint32(len(found)))
		p.Value = append(p.Value, found...)
	}
	switch {
	case d.it.deleted && p.Status == mcbp.StatusSuccess:
		p.Status = mcbp.StatusSubdocSuccessDeleted
	case d.it.deleted:
		p.Status = mcbp.StatusSubdocMultiPathFailureDeleted
	}
	p.CAS = d.it.cas
	return p
}

// uuid returns the UUID of the current history.
func (v *vbucket) uuid() uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.log.uuid()
}

// readDeleted is like read, but also finds deletions.
func (v *vbucket) readDeleted(key string, now time.Time) (*item, mcbp.Status) {
	it, status := v.read(key, now) // expires the document if it is due
	if status != mcbp.StatusKeyNotFound {
		return it, status
	}
	if it, status = v.newest(key, now); status == mcbp.StatusSuccess && it.isExpiredAt(now) {
		return nil, mcbp.StatusKeyNotFound
	}
	return it, status
}

// newestReplica is like readReplica, but also finds deletions.
func (v *vbucket) newestReplica(key string, now time.Time) (*item, mcbp.Status) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.deleted || v.state != mcbp.VBucketReplica {
		return nil, mcbp.StatusNotMyVBucket
	}
	it := v.visibleVersion(key)
	if it == nil || it.isExpiredAt(now) {
		return nil, mcbp.StatusKeyNotFound
	}
	return it, mcbp.StatusSuccess
}

const (
	// maxPaths is how many paths a sub-document command can have, maxPathLen how many bytes a path
	// can have.
	maxPaths, maxPathLen = 16, 1024
	// maxXattrKeyLen is how many bytes the key of an extended attribute can have.
	maxXattrKeyLen = 15
)

// subdocRequest is a sub-document command.
type subdocRequest struct {
	// single means that this is a single-path request rather than a multi-path one, so the status
	// of its path becomes the status of the whole answer. changes means that the request is a
	// mutation rather than a lookup.
	single, changes bool

	flags mcbp.SubdocFlags
	// expiry is the document's new expiry, encoded as for SET. userFlags holds the document's new
	// flags, or is nil if the request has none.
	expiry    uint32
	userFlags *uint32
	paths     []subdocPath
}

func (r *subdocRequest) has(f mcbp.SubdocFlags) bool { return r.flags&f != 0 }

// subdocPath is one path of a request, with its command.
type subdocPath struct {
	op    mcbp.Opcode
	flags mcbp.SubdocPathFlags
	path  string
	value []byte
}

func (p *subdocPath) has(f mcbp.SubdocPathFlags) bool { return p.flags&f != 0 }

// subdocRule says what a sub-document command may contain.
type subdocRule struct {
	flags         mcbp.SubdocPathFlags
	documentFlags mcbp.SubdocFlags
	// These flags describe the command:
	//   - changes: it is a mutation rather than a lookup. One request can't contain both kinds.
	//   - value: it requires a value. Without this flag, a value is forbidden.
	//   - pathMayBeEmpty: it accepts an empty path.
	changes, value, pathMayBeEmpty bool
}

const (
	lookupFlags = mcbp.SubdocAccessDeleted | mcbp.SubdocRevive | mcbp.SubdocReplica
	changeFlags = mcbp.SubdocAccessDeleted | mcbp.SubdocRevive
	insertFlags = changeFlags | mcbp.SubdocAdd | mcbp.SubdocCreateAsDeleted
	createFlags = insertFlags | mcbp.SubdocCreate

	xattrValue = mcbp.SubdocXattr | mcbp.SubdocBinary
	xattrMacro = mcbp.SubdocXattr | mcbp.SubdocExpandMacros
)

// subdocRules holds the rule for each command that may appear in a sub-document request. These
// include plain GET, SET and DELETE, which have no path and apply to the document's whole body.
var subdocRules = map[mcbp.Opcode]subdocRule{
	mcbp.OpGet:            {documentFlags: lookupFlags, pathMayBeEmpty: true},
	mcbp.OpSubdocGet:      {flags: xattrValue, documentFlags: lookupFlags},
	mcbp.OpSubdocExists:   {flags: mcbp.SubdocXattr, documentFlags: lookupFlags},
	mcbp.OpSubdocGetCount: {flags: mcbp.SubdocXattr, documentFlags: lookupFlags, pathMayBeEmpty: true},

	mcbp.OpSet:    {documentFlags: mcbp.SubdocCreate | mcbp.SubdocAdd, changes: true, value: true, pathMayBeEmpty: true},
	mcbp.OpDelete: {documentFlags: changeFlags, changes: true, pathMayBeEmpty: true},
	mcbp.OpSubdocDictAdd: {
		flags: mcbp.SubdocCreatePath | xattrMacro | xattrValue, documentFlags: createFlags, changes: true, value: true,
	},
	mcbp.OpSubdocDictUpsert: {
		flags: mcbp.SubdocCreatePath | xattrMacro | xattrValue, documentFlags: createFlags, changes: true, value: true,
	},
	mcbp.OpSubdocDelete:  {flags: mcbp.SubdocXattr, documentFlags: changeFlags, changes: true},
	mcbp.OpSubdocReplace: {flags: xattrMacro | xattrValue, documentFlags: changeFlags | mcbp.SubdocAdd, changes: true, value: true},
	mcbp.OpSubdocArrayPushLast: {
		flags: mcbp.SubdocCreatePath | xattrMacro, documentFlags: createFlags, changes: true, value: true, pathMayBeEmpty: true,
	},
	mcbp.OpSubdocArrayPushFirst: {
		flags: mcbp.SubdocCreatePath | xattrMacro, documentFlags: createFlags, changes: true, value: true, pathMayBeEmpty: true,
	},
	mcbp.OpSubdocArrayInsert: {flags: xattrMacro, documentFlags: insertFlags, changes: true, value: true},
	mcbp.OpSubdocArrayAddUnique: {
		flags: mcbp.SubdocCreatePath | mcbp.SubdocXattr, documentFlags: createFlags, changes: true, value: true, pathMayBeEmpty: true,
	},
	mcbp.OpSubdocCounter:     {flags: mcbp.SubdocCreatePath | mcbp.SubdocXattr, documentFlags: createFlags, changes: true, value: true},
	mcbp.OpSubdocReplaceBody: {flags: xattrValue, documentFlags: changeFlags, changes: true},
}

// parseSubdoc parses a request. xattrs means that the client has negotiated extended attributes. It
// refuses what real engines refuse, with the same status.
func parseSubdoc(f mcbp.Frame, xattrs bool) (r *subdocRequest, status mcbp.Status) {
	if f.KeyLen() == 0 || f.Datatype() != 0 {
		return nil, mcbp.StatusInvalid
	}
	r = &subdocRequest{}
	switch op := f.Opcode(); op {
	case mcbp.OpSubdocMultiLookup, mcbp.OpSubdocMultiMutation:
		r.changes = op == mcbp.OpSubdocMultiMutation
		if status = r.parseExtras(f.Extras()); status == mcbp.StatusSuccess {
			status = r.parsePaths(f.Value())
		}
	default:
		r.single, r.changes = true, subdocRules[op].changes
		status = r.parsePath(f)
	}
	if status == mcbp.StatusSuccess {
		status = r.check(f.CAS())
	}
	if status == mcbp.StatusSuccess {
		status = r.checkPaths(xattrs)
	}
	return r, status
}

// parseExtras parses the optional fields in a request's extras. In order, these are an expiry (4
// bytes), flags to store with the document (4 bytes), and the request's sub-document flags (1
// byte). The total length shows which of them are present.
func (r *subdocRequest) parseExtras(x []byte) mcbp.Status {
	if len(x)%4 == 1 {
		r.flags = mcbp.SubdocFlags(x[len(x)-1])
		x = x[:len(x)-1]
	}
	switch {
	case len(x) == 0:
		return mcbp.StatusSuccess
	case !r.changes || (len(x) != 4 && len(x) != 8):
		return mcbp.StatusInvalid
	}
	r.expiry = binary.BigEndian.Uint32(x)
	if len(x) == 8 {
		flags := binary.BigEndian.Uint32(x[4:])
		r.userFlags = &flags
	}
	return mcbp.StatusSuccess
}

// parsePath parses a single-path request. Its extras begin with the path's length and the path's
// flags. Its value holds the path, followed by the command's value.
func (r *subdocRequest) parsePath(f mcbp.Frame) mcbp.Status {
	const fixed = 3
	x, value := f.Extras(), f.Value()
	if len(x) < fixed {
		return mcbp.StatusInvalid
	}
	pathLen := int(binary.BigEndian.Uint16(x))
	if pathLen > len(value) {
		return mcbp.StatusInvalid
	}
	r.paths = []subdocPath{{f.Opcode(), mcbp.SubdocPathFlags(x[2]), string(value[:pathLen]), slices.Clone(value[pathLen:])}}
	return r.parseExtras(x[fixed:])
}

// parsePaths parses the value of a request with several paths.
func (r *subdocRequest) parsePaths(b []byte) mcbp.Status {
	head := 4
	if r.changes {
		head = 8
	}
	for len(b) > 0 {
		if len(r.paths) == maxPaths {
			return mcbp.StatusSubdocInvalidCombination
		}
		if len(b) < head {
			return mcbp.StatusInvalid
		}
		p := subdocPath{op: mcbp.Opcode(b[0]), flags: mcbp.SubdocPathFlags(b[1])}
		pathLen, valueLen := uint64(binary.BigEndian.Uint16(b[2:])), uint64(0)
		if r.changes {
			valueLen = uint64(binary.BigEndian.Uint32(b[4:]))
		}
		if b = b[head:]; pathLen+valueLen > uint64(len(b)) {
			return mcbp.StatusInvalid
		}
		p.path, p.value = string(b[:pathLen]), slices.Clone(b[pathLen:pathLen+valueLen])
		if rule, known := subdocRules[p.op]; !known || rule.changes != r.changes {
			return mcbp.StatusSubdocInvalidCombination
		}
		r.paths, b = append(r.paths, p), b[pathLen+valueLen:]
	}
	if len(r.paths) == 0 {
		return mcbp.StatusSubdocInvalidCombination
	}
	return mcbp.StatusSuccess
}

// check checks the flags of the request.
func (r *subdocRequest) check(cas uint64) mcbp.Status {
	creates := r.has(mcbp.SubdocCreate | mcbp.SubdocAdd)
	switch {
	case r.has(mcbp.SubdocAdd) && (cas != 0 || r.has(mcbp.SubdocCreate)),
		r.single && r.has(mcbp.SubdocCreateAsDeleted) && (!creates || !r.paths[0].has(mcbp.SubdocXattr)),
		!r.single && r.has(mcbp.SubdocRevive) && (!r.has(mcbp.SubdocAccessDeleted) || r.has(mcbp.SubdocCreateAsDeleted)):
		return mcbp.StatusInvalid
	}
	return mcbp.StatusSuccess
}

// checkPaths validates each path. It also checks that extended attributes come first, and that a
// DELETE is not combined with other commands on the body.
func (r *subdocRequest) checkPaths(xattrs bool) mcbp.Status {
	inBody, deleted := false, false
	for i := range r.paths {
		p := &r.paths[i]
		if deleted {
			return mcbp.StatusSubdocInvalidCombination
		}
		if status := p.check(r.flags, xattrs); status != mcbp.StatusSuccess {
			return status
		}
		deleted = p.op == mcbp.OpDelete
		switch {
		case inBody && p.has(mcbp.SubdocXattr):
			return mcbp.StatusSubdocXattrOrder
		case inBody && deleted:
			return mcbp.StatusSubdocInvalidCombination
		}
		inBody = !p.has(mcbp.SubdocXattr)
	}
	return mcbp.StatusSuccess
}

// check checks the command for a path. xattrs means that the client has negotiated extended
// attributes.
func (p *subdocPath) check(flags mcbp.SubdocFlags, xattrs bool) mcbp.Status {
	rule, ofBody := subdocRules[p.op], p.op < mcbp.OpSubdocGet
	switch {
	case p.flags&^rule.flags != 0, flags&^rule.documentFlags != 0, p.op == mcbp.OpSubdocReplaceBody && !p.has(mcbp.SubdocXattr),
		len(p.path) > maxPathLen, ofBody && p.path != "", rule.value != (len(p.value) > 0):
		return mcbp.StatusInvalid
	case p.has(mcbp.SubdocXattr):
		return p.checkXattr(rule, xattrs)
	case p.has(mcbp.SubdocBinary | mcbp.SubdocExpandMacros):
		return mcbp.StatusSubdocXattrFlags
	case p.path == "" && !rule.pathMayBeEmpty:
		return mcbp.StatusInvalid
	}
	return mcbp.StatusSuccess
}

// checkXattr applies the checks that are specific to extended attributes.
func (p *subdocPath) checkXattr(rule subdocRule, xattrs bool) mcbp.Status {
	switch {
	case p.has(mcbp.SubdocBinary) && p.has(mcbp.SubdocExpandMacros):
		return mcbp.StatusSubdocXattrFlags
	case !xattrs:
		return mcbp.StatusNotSupported
	case !isXattrKey(p.attribute()) || !utf8.ValidString(p.path) || strings.ContainsRune(p.path, 0):
		return mcbp.StatusXattrInvalid
	case p.isVirtual() && rule.changes:
		return mcbp.StatusSubdocVirtualXattrReadOnly
	case p.has(mcbp.SubdocExpandMacros) && !isMacro(string(p.value)):
		return mcbp.StatusSubdocUnknownMacro
	}
	if _, encoded, ok := strings.Cut(string(p.value), binaryPrefix); ok && !p.has(mcbp.SubdocBinary) {
		encoded, _, _ = strings.Cut(encoded, `"`)
		if _, err := base64.StdEncoding.DecodeString(encoded); err != nil {
			return mcbp.StatusXattrInvalid
		}
	}
	return mcbp.StatusSuccess
}

// attribute is the key of the extended attribute to which the path leads.
func (p *subdocPath) attribute() string {
	if i := strings.IndexAny(p.path, ".["); i >= 0 {
		return p.path[:i]
	}
	return p.path
}

// isVirtual reports whether the path refers to a virtual attribute, such as $document. The node
// doesn't store these, but computes them on each read.
func (p *subdocPath) isVirtual() bool { return strings.HasPrefix(p.path, "$") }

// isXattrKey checks the key of an extended attribute. Punctuation at its beginning is reserved: an
// underscore for system attributes, a dollar sign for virtual ones.
func isXattrKey(key string) bool {
	if key == "" || len(key) > maxXattrKeyLen {
		return false
	}
	switch c := key[0]; {
	case c == '_' || c == '$':
		return len(key) > 1
	case c < ' ', c > '~' && c < utf8.RuneSelf:
		return false
	case c < utf8.RuneSelf:
		return c == ' ' || ('0' <= c && c <= '9') || ('A' <= c && c <= 'Z') || ('a' <= c && c <= 'z')
	}
	return true
}

// openDocument is a document split into its body and extended attributes, so that they can be read
// and changed.
type openDocument struct {
	// it is the existing version of the document.
	it *item
	// section holds the extended attributes as they are encoded in the value. xattrs holds them as
	// a JSON object.
	section, xattrs []byte
	body            []byte
	// json means that the body is JSON, so that paths can refer to its parts.
	json bool
	// xattrsChanged means that the field xattrs has been modified, so that the encoded form in the
	// field section is out of date. removed means that the document is to be deleted.
	xattrsChanged, removed bool
	macros                 []macro
	// uuid is the vbucket's UUID, and now is the time of the request. Virtual attributes such as
	// $document report them.
	uuid uint64
	now  time.Time
}

// open splits the item into its body and extended attributes. uuid is the UUID of the vbucket's
// current history.
func (it *item) open(uuid uint64, now time.Time) (*openDocument, mcbp.Status) {
	section, body, status := it.split()
	if status != mcbp.StatusSuccess {
		return nil, status
	}
	return &openDocument{
		it: it, section: section, xattrs: subdoc.XattrObject(section), body: body, uuid: uuid, now: now,
		// Don't rely on the datatype alone. Old files have whatever datatype the client declared,
		// so a document may be JSON without having the JSON flag.
		json: it.datatype&mcbp.DatatypeJSON != 0 || isJSON(body),
	}, mcbp.StatusSuccess
}

// split returns the section with the extended attributes, if there is one, and the body. Both are
// uncompressed.
func (it *item) split() (section, body []byte, status mcbp.Status) {
	value, status := decompress(it.value, it.datatype)
	if status != mcbp.StatusSuccess || it.datatype&mcbp.DatatypeXattr == 0 {
		return nil, value, status
	}
	section, body, ok := subdoc.SplitXattrs(value)
	if !ok {
		return nil, nil, mcbp.StatusInternalError
	}
	return section, body, mcbp.StatusSuccess
}

// isJSON reports whether a body counts as JSON.
func isJSON(body []byte) bool { return len(body) > 0 && json.Valid(body) && utf8.Valid(body) }

// detectDatatype returns the datatype of a client's value. Whether it is JSON depends on the value,
// not on what the client says.
func detectDatatype(value []byte, datatype mcbp.Datatype) (mcbp.Datatype, mcbp.Status) {
	body, status := decompress(value, datatype)
	if status != mcbp.StatusSuccess {
		return 0, mcbp.StatusInvalid
	}
	if isJSON(body) {
		return datatype | mcbp.DatatypeJSON, mcbp.StatusSuccess
	}
	return datatype &^ mcbp.DatatypeJSON, mcbp.StatusSuccess
}

// lookup carries out a read-only command.
func (d *openDocument) lookup(p *subdocPath) ([]byte, mcbp.Status) {
	switch {
	case p.op == mcbp.OpGet && len(d.body) == 0:
		return nil, mcbp.StatusSubdocPathNotFound
	case p.op == mcbp.OpGet:
		return d.body, mcbp.StatusSuccess
	case p.has(mcbp.SubdocXattr):
		return d.lookupXattr(p)
	case !d.json:
		return nil, mcbp.StatusSubdocNotJSON
	}
	return subdoc.Lookup(p.op, d.body, p.path)
}

func (d *openDocument) lookupXattr(p *subdocPath) ([]byte, mcbp.Status) {
	attributes := d.xattrs
	if p.isVirtual() {
		if attributes = d.virtual(p.attribute()); attributes == nil {
			return nil, mcbp.StatusSubdocUnknownVirtualXattr
		}
	}
	found, status := subdoc.Lookup(p.op, attributes, p.path)
	if status != mcbp.StatusSuccess || !p.has(mcbp.SubdocBinary) {
		return found, status
	}
	return decodeBinary(found)
}

// binaryPrefix marks an attribute that is not JSON: it is kept as a string with the prefix and the
// value in base64.
const binaryPrefix = "cb-content-base64-encoded:"

// decodeBinary decodes an attribute that is stored with binaryPrefix.
func decodeBinary(text []byte) ([]byte, mcbp.Status) {
	encoded, ok := strings.CutPrefix(string(text), `"`+binaryPrefix)
	value, err := base64.StdEncoding.DecodeString(strings.TrimSuffix(encoded, `"`))
	if !ok || err != nil {
		return nil, mcbp.StatusSubdocNotBinary
	}
	return value, mcbp.StatusSuccess
}

// datatypeNames lists the names of the datatypes, in the order that real engines use.
var datatypeNames = []struct {
	bit  mcbp.Datatype
	name string
}{{mcbp.DatatypeSnappy, "snappy"}, {mcbp.DatatypeJSON, "json"}, {mcbp.DatatypeXattr, "xattr"}}

func datatypesOf(d mcbp.Datatype) (names []string) {
	for _, t := range datatypeNames {
		if d&t.bit != 0 {
			names = append(names, t.name)
		}
	}
	if len(names) == 0 {
		return []string{"raw"}
	}
	return slices.Clip(names)
}

// maxSystemXattrs is the maximum size of the system attributes, in addition to [maxValue] for the
// rest of a value. maxStored is the sum of both.
const (
	maxSystemXattrs = 1 << 20
	maxStored       = maxValue + maxSystemXattrs
)

// changeParts answers a sub-document mutation: either all of its commands succeed, or nothing
// changes. If the request has no CAS, it is retried when another write changes the document first.
func (c *conn) changeParts(b *bucket, f mcbp.Frame, r *subdocRequest) *mcbp.Packet {
	v, key, durability, status := c.accessToChange(b, f)
	if status != mcbp.StatusSuccess {
		return c.refuse(f, status)
	}
	for range updateAttempts {
		now := c.node.opts.Now()
		old, status := v.readDeleted(key, now)
		if status != mcbp.StatusSuccess && status != mcbp.StatusKeyNotFound {
			return c.refuse(f, status)
		}
		if !r.has(mcbp.SubdocAdd) {
			if old, status = old.checkLock(f.CAS()); status != mcbp.StatusSuccess {
				return c.refuse(f, status)
			}
		}
		d, status := r.begin(old, f.CAS(), v.uuid(), now)
		if status != mcbp.StatusSuccess {
			return c.refuse(f, status)
		}
		results, failed, status := d.changeAll(r)
		if status != mcbp.StatusSuccess {
			return c.refuseChange(f, r, failed, status)
		}
		it, status := d.finish(r, c.asked.keepExpiry)
		if status != mcbp.StatusSuccess {
			return c.refuse(f, status)
		}
		// While traffic is disabled, the bucket refuses most changes, but allows deletions. As in
		// real engines, a sub-document request only qualifies if it deletes a document that has
		// extended attributes, and keeps none of those attributes.
		removes := it.deleted && len(it.value) == 0 && old != nil && old.datatype&mcbp.DatatypeXattr != 0
		if b.isDegraded() && !removes {
			return c.answer(f, mcbp.StatusTemporaryFailure)
		}
		it.key = key
		condition := uint64(0)
		if old != nil {
			condition = old.cas
		}
		it, uuid, status := c.put(v, mcbp.OpSubdocMultiMutation, it, condition, durability, now, d.stamp)
		switch {
		case status == mcbp.StatusSuccess:
			return c.subdocMutationResponse(r, d.answersDeleted(r), c.mutationResponse(f, it, uuid), results)
		case status != mcbp.StatusKeyExists || f.CAS() != 0:
			return c.refuse(f, status)
		}
	}
	return c.refuse(f, mcbp.StatusTemporaryFailure)
}

// begin returns the document that a sub-document mutation will work on. Its first argument is the
// key's newest version, which may be a deletion or nil. Depending on the request's flags, begin
// opens that version, starts a new empty document, or returns an error status.
func (r *subdocRequest) begin(old *item, cas, uuid uint64, now time.Time) (*openDocument, mcbp.Status) {
	if old != nil && (!old.deleted || r.has(mcbp.SubdocAccessDeleted)) {
		switch {
		case r.has(mcbp.SubdocAdd), cas != 0 && cas != old.cas:
			return nil, mcbp.StatusKeyExists
		case r.has(mcbp.SubdocRevive) && !old.deleted:
			return nil, mcbp.StatusSubdocNotDeleted
		}
		return old.open(uuid, now)
	}
	switch {
	case !r.has(mcbp.SubdocCreate | mcbp.SubdocAdd):
		return nil, mcbp.StatusKeyNotFound
	case r.has(mcbp.SubdocCreateAsDeleted) && old != nil:
		return nil, mcbp.StatusNotStored
	}
	d, status := (&item{deleted: r.has(mcbp.SubdocCreateAsDeleted)}).open(0, now)
	if !d.it.deleted {
		d.setBody(r.emptyBody())
	}
	return d, status
}

// emptyBody is the body of a new document before the first change: an object or array, depending on
// the first path.
func (r *subdocRequest) emptyBody() []byte {
	for _, p := range r.paths {
		switch {
		case p.op < mcbp.OpSubdocGet: // sets the whole body
		case p.path == "" || p.path[0] == '[':
			return []byte("[]")
		default:
			return []byte("{}")
		}
	}
	return nil
}

// changeAll carries out all commands, or those up to the first that fails. results
// holds their results.
func (d *openDocument) changeAll(r *subdocRequest) (results [][]byte, failed int, status mcbp.Status) {
	for i := range r.paths {
		result, status := d.change(&r.paths[i], r)
		if status != mcbp.StatusSuccess {
			return nil, i, status
		}
		results = append(results, result)
	}
	return results, 0, mcbp.StatusSuccess
}

// change carries out one mutation. Only a counter command returns a value.
func (d *openDocument) change(p *subdocPath, r *subdocRequest) (result []byte, status mcbp.Status) {
	switch p.op {
	case mcbp.OpSet:
		d.setBody(p.value)
		return nil, mcbp.StatusSuccess
	case mcbp.OpDelete:
		d.setBody(nil)
		d.removed = true
		return nil, mcbp.StatusSuccess
	case mcbp.OpSubdocReplaceBody:
		body, status := d.lookupXattr(&subdocPath{op: mcbp.OpSubdocGet, path: p.path, flags: p.flags})
		if status == mcbp.StatusSuccess {
			d.setBody(slices.Clone(body))
		}
		return nil, status
	}
	create := p.has(mcbp.SubdocCreatePath) || r.has(mcbp.SubdocCreate|mcbp.SubdocAdd)
	part, value := &d.body, p.value
	switch {
	case p.has(mcbp.SubdocXattr):
		if value, status = d.xattrValue(p, r); status != mcbp.StatusSuccess {
			return nil, status
		}
		part, d.xattrsChanged = &d.xattrs, true
	case !d.json:
		return nil, mcbp.StatusSubdocNotJSON
	}
	changed, result, status := subdoc.Mutate(p.op, *part, p.path, value, create)
	if status == mcbp.StatusSuccess {
		*part = changed
	}
	return result, status
}

func (d *openDocument) setBody(body []byte) { d.body, d.json = body, isJSON(body) }

// answersDeleted reports whether request r changes a deleted document that stays deleted, because r
// doesn't have the flag that revives it. If such a request succeeds, its status is
// [mcbp.StatusSubdocSuccessDeleted].
func (d *openDocument) answersDeleted(r *subdocRequest) bool {
	return d.it.deleted && !r.has(mcbp.SubdocRevive)
}

// finish puts the parts together as a new version.
func (d *openDocument) finish(r *subdocRequest, preserveExpiry bool) (*item, mcbp.Status) {
	stays := d.answersDeleted(r)
	if stays && len(d.body) > 0 {
		return nil, mcbp.StatusSubdocDeletedBody
	}
	section := d.section
	if d.xattrsChanged {
		var ok bool
		if section, ok = subdoc.XattrSection(d.xattrs); !ok {
			return nil, mcbp.StatusInternalError
		}
	}
	system := subdoc.SystemXattrs(section)
	if d.it.deleted && d.removed && len(section) > 0 && system == nil {
		return nil, mcbp.StatusKeyNotFound // there is nothing left to delete
	}
	if d.removed {
		section = system
	}
	if len(system) > maxSystemXattrs || len(section)+len(d.body)-len(system) > maxValue {
		return nil, mcbp.StatusTooBig
	}
	it := &item{value: slices.Concat(section, d.body), flags: d.it.flags, deleted: stays || (d.removed && !r.has(mcbp.SubdocRevive))}
	if r.userFlags != nil {
		it.flags = *r.userFlags
	}
	if len(section) > 0 {
		it.datatype = mcbp.DatatypeXattr
	}
	if d.json {
		it.datatype |= mcbp.DatatypeJSON
	}
	switch {
	case it.deleted:
		it.deleteTime = uint32(d.now.Unix())
	case preserveExpiry && d.it.cas != 0:
		it.expiry = d.it.expiry
	default:
		it.expiry = expiryAt(r.expiry, d.now)
	}
	return it, mcbp.StatusSuccess
}

// refuseChange answers a request in which a command has failed.
func (c *conn) refuseChange(f mcbp.Frame, r *subdocRequest, failed int, status mcbp.Status) *mcbp.Packet {
	if r.single {
		return c.answer(f, status)
	}
	p := mcbp.Response(f, mcbp.StatusSubdocMultiPathFailure)
	p.Value = binary.BigEndian.AppendUint16([]byte{byte(failed)}, uint16(status))
	return p
}

// subdocMutationResponse completes the answer to a change with the results of its commands.
func (c *conn) subdocMutationResponse(r *subdocRequest, deleted bool, p *mcbp.Packet, results [][]byte) *mcbp.Packet {
	if deleted {
		p.Status = mcbp.StatusSubdocSuccessDeleted
	}
	for i, result := range results {
		switch {
		case len(result) == 0:
		case r.single:
			p.Value, p.Datatype = result, mcbp.DatatypeJSON&c.features.datatypes()
		default:
			p.Value = binary.BigEndian.AppendUint16(append(p.Value, byte(i)), uint16(mcbp.StatusSuccess))
			p.Value = binary.BigEndian.AppendUint32(p.Value, uint32(len(result)))
			p.Value = append(p.Value, result...)
		}
	}
	return p
}

// inherit copies the extended attributes of the version old into this item, a client's new version
// of the same document. Clients that store whole documents are unaware of the attributes, and would
// otherwise erase them. If the new version is a deletion, it only gets the system attributes.
func (it *item) inherit(old *item) mcbp.Status {
	if it.deleted {
		it.value, it.datatype = old.tombstoneValue()
		return mcbp.StatusSuccess
	}
	section, _, status := old.split()
	if status != mcbp.StatusSuccess {
		return status
	}
	body, status := decompress(it.value, it.datatype)
	if status != mcbp.StatusSuccess {
		return status
	}
	it.value, it.datatype = slices.Concat(section, body), it.datatype&mcbp.DatatypeJSON|mcbp.DatatypeXattr
	return mcbp.StatusSuccess
}

// tombstoneValue returns the part of a document that its tombstone keeps: the system attributes.
func (it *item) tombstoneValue() ([]byte, mcbp.Datatype) {
	if it.datatype&mcbp.DatatypeXattr == 0 {
		return nil, 0
	}
	section, _, _ := it.split()
	if section = subdoc.SystemXattrs(section); section == nil {
		return nil, 0
	}
	return section, mcbp.DatatypeXattr
}

// Virtual attributes are not stored: the node computes them on each read.

// virtual returns a JSON object that contains the virtual attribute key, or nil if there is no such
// attribute.
func (d *openDocument) virtual(key string) []byte {
	var value any
	switch key {
	case "$document":
		value = d.metadata()
	case "$XTOC":
		value = subdoc.XattrKeys(d.section)
	case "$vbucket":
		value = map[string]any{"HLC": map[string]string{"mode": "real", "now": strconv.FormatInt(d.now.Unix(), 10)}}
	default:
		return nil
	}
	return mustMarshal(map[string]any{key: value})
}

// metadata returns the virtual attribute $document, which holds the metadata of this version.
func (d *openDocument) metadata() map[string]any {
	return map[string]any{
		"CAS":           hex64(d.it.cas),
		"datatype":      datatypesOf(d.it.datatype),
		"deleted":       d.it.deleted && d.it.cas != 0,
		"exptime":       d.it.expiry,
		"flags":         d.it.flags,
		"last_modified": strconv.FormatUint(d.it.cas/1e9, 10),
		"revid":         strconv.FormatUint(d.it.rev, 10),
		"seqno":         hex64(d.it.seqno),
		"value_bytes":   len(d.body),
		"value_crc32c":  hex32(checksumOf(d.body)),
		"vbucket_uuid":  hex64(d.uuid),
	}
}

func hex64(n uint64) string { return fmt.Sprintf("0x%016x", n) }

func hex32(n uint32) string { return fmt.Sprintf("0x%08x", n) }

func checksumOf(body []byte) uint32 { return crc32.Checksum(body, crc32.MakeTable(crc32.Castagnoli)) }

// mustMarshal encodes a value that is known to be encodable.
func mustMarshal(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return text
}

// Macros are placeholders that the node replaces with values that the client cannot know.
const (
	macroCAS      = `"${Mutation.CAS}"`
	macroSeqno    = `"${Mutation.seqno}"`
	macroChecksum = `"${Mutation.value_crc32c}"`
	// A $document macro consists of macroDocument, optionally a dot and a field name, and macroEnd.
	macroDocument, macroEnd = `"${$document`, `}"`
)

// isMacro reports whether value is a macro. For a $document macro, it does not check
// that the field exists.
func isMacro(value string) bool {
	switch value {
	case macroCAS, macroSeqno, macroChecksum:
		return true
	}
	return strings.HasPrefix(value, macroDocument) && strings.HasSuffix(value, macroEnd)
}

// macro is a placeholder in the extended attributes for a value that is only known once the version
// has its CAS and seqno.
type macro struct {
	name string
	// token is the placeholder's text. It has the length of the final value, and occurs
	// nowhere else.
	token []byte
}

// xattrValue returns the JSON that the command p stores in an extended attribute. Usually that is
// the client's value as it is. A binary value is encoded as a base64 string. A macro is expanded,
// or replaced with a placeholder if its value isn't known yet.
func (d *openDocument) xattrValue(p *subdocPath, r *subdocRequest) ([]byte, mcbp.Status) {
	switch value := string(p.value); {
	case p.has(mcbp.SubdocBinary) && len(p.value) > 0:
		return fmt.Appendf(nil, `"%s%s"`, binaryPrefix, base64.StdEncoding.EncodeToString(p.value)), mcbp.StatusSuccess
	case !p.has(mcbp.SubdocExpandMacros):
		return p.value, mcbp.StatusSuccess
	case value == macroCAS || value == macroSeqno:
		return d.reserve(value, len(hex64(0)), r), mcbp.StatusSuccess
	case value == macroChecksum:
		return d.reserve(value, len(hex32(0)), r), mcbp.StatusSuccess
	case value == macroDocument+macroEnd:
		return mustMarshal(d.metadata()), mcbp.StatusSuccess
	default:
		name := strings.TrimSuffix(strings.TrimPrefix(value, macroDocument+"."), macroEnd)
		field, known := d.metadata()[name]
		switch {
		case !known || name == "value_crc32c":
			return nil, mcbp.StatusSubdocUnknownVirtualMacro
		case name == "last_modified": // here a number, in $document a string
			return fmt.Append(nil, field), mcbp.StatusSuccess
		}
		return mustMarshal(field), mcbp.StatusSuccess
	}
}

// reserve returns a placeholder for the named macro, to be overwritten once the macro's value is
// known. The placeholder is a JSON string of the given length, not counting the quotes. It is
// chosen so that it occurs nowhere in the document's attributes or in the request's values, and so
// can be found again by searching.
func (d *openDocument) reserve(name string, length int, r *subdocRequest) []byte {
	for _, m := range d.macros {
		if m.name == name {
			return m.token
		}
	}
	taken := func(token []byte) bool {
		return bytes.Contains(d.xattrs, token) ||
			slices.ContainsFunc(r.paths, func(p subdocPath) bool { return bytes.Contains(p.value, token) })
	}
	m := macro{name: name}
	for n := 1; m.token == nil || taken(m.token); n++ {
		m.token = fmt.Appendf(nil, `"%0*d"`, length, n)
	}
	d.macros = append(d.macros, m)
	return m.token
}

// stamp overwrites the macro placeholders in a new version with their real values. It is called
// once the version's CAS and seqno have been assigned. As in real engines, the CAS is written with
// its bytes reversed.
func (d *openDocument) stamp(it *item) {
	for _, m := range d.macros {
		switch m.name {
		case macroCAS:
			m.replace(it, hex64(bits.ReverseBytes64(it.cas)))
		case macroSeqno:
			m.replace(it, hex64(it.seqno))
		case macroChecksum:
			m.replace(it, hex32(checksumOf(d.body)))
		}
	}
}

func (m macro) replace(it *item, text string) {
	section, _, _ := subdoc.SplitXattrs(it.value)
	for i := bytes.Index(section, m.token); i >= 0; i = bytes.Index(section, m.token) {
		copy(section[i+1:], text)
	}
}
