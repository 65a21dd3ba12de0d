package kvnode

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// command describes how the node checks and handles the requests with one opcode. The handler
// returns the answer to send, or nil if there is none.
type command struct {
	// layout says which request headers are valid for the command. If it is nil, the handler must
	// check the header itself.
	layout *layout
	// early means that the command is allowed before login.
	early bool
	// Only one of these two handlers is set. A command that works on the connection's selected
	// bucket has a bucket handler, and any other command has a node handler.
	node   func(c *conn, f mcbp.Frame) *mcbp.Packet
	bucket func(c *conn, b *bucket, f mcbp.Frame) *mcbp.Packet
}

// commands has the node's commands by opcode, quiet forms included. Unlike engines, the node also
// allows NOOP, VERSION and QUIT before the login, because they reveal nothing.
var commands = func() (all [256]command) {
	const none = 1 << 0
	bare := &layout{extras: none}
	read := &layout{extras: none, key: must}
	stored := &layout{extras: 1 << storeExtras, key: must, value: may, cas: may, datatype: storedTypes}
	added := &layout{extras: 1 << storeExtras, key: must, value: may, datatype: storedTypes}
	extended := &layout{extras: none, key: must, value: may, cas: may, datatype: storedTypes}
	removed := &layout{extras: none, key: must, cas: may}
	counted := &layout{extras: 1 << countExtras, key: must}
	touched := &layout{extras: 1 << touchExtras, key: must}
	copied := &layout{
		extras: 1<<metaExtras | 1<<(metaExtras+4), key: must, value: may, cas: may, datatype: storedTypes | mcbp.DatatypeXattr,
	}
	named := &layout{extras: none, key: may, value: may}
	for op, c := range map[mcbp.Opcode]command{
		mcbp.OpHello:         {layout: named, early: true, node: (*conn).hello},
		mcbp.OpSASLListMechs: {layout: bare, early: true, node: (*conn).saslList},
		mcbp.OpSASLAuth:      {early: true, node: (*conn).saslAuth},
		mcbp.OpSASLStep:      {early: true, node: (*conn).saslStep},
		mcbp.OpGetErrorMap:   {layout: &layout{extras: none, value: must}, early: true, node: (*conn).errorMap},
		mcbp.OpNoop:          {layout: bare, early: true, node: (*conn).noop},
		mcbp.OpVersion:       {layout: bare, early: true, node: (*conn).version},
		mcbp.OpQuit:          {layout: bare, early: true, node: (*conn).noop},

		mcbp.OpSelectBucket: {layout: &layout{extras: none, key: may, cas: may}, node: (*conn).selectBucket},
		mcbp.OpListBuckets:  {layout: &layout{extras: none, cas: may}, node: (*conn).listBuckets},
		mcbp.OpCreateBucket: {layout: &layout{extras: none, key: must, value: must, cas: may}, node: (*conn).createBucket},
		mcbp.OpDeleteBucket: {layout: &layout{extras: none, key: must, value: may, cas: may}, node: (*conn).deleteBucket},
		mcbp.OpSetClusterConfig: {layout: &layout{
			extras: 1 << clusterConfigExtras, key: may, value: must, datatype: mcbp.DatatypeJSON,
		}, node: (*conn).setClusterConfig},
		mcbp.OpGetClusterConfig: {layout: &layout{extras: none | 1<<clusterConfigExtras}, node: (*conn).getClusterConfig},
		mcbp.OpSetDataIngress:   {layout: &layout{extras: 1 << 2, key: must}, node: (*conn).setGuardrail},
		opRefreshPasswords:      {layout: bare, node: (*conn).refresh},
		opRefreshRBAC:           {layout: bare, node: (*conn).refresh},

		mcbp.OpGet:          {layout: read, bucket: get((*vbucket).read)},
		mcbp.OpGetK:         {layout: read, bucket: get((*vbucket).read)},
		mcbp.OpGetReplica:   {layout: read, bucket: get((*vbucket).readReplica)},
		mcbp.OpGetMeta:      {layout: &layout{extras: none | 1<<1, key: must}, bucket: (*conn).getMeta},
		mcbp.OpGetLocked:    {layout: &layout{extras: none | 1<<4, key: must}, bucket: (*conn).getLocked},
		mcbp.OpUnlockKey:    {layout: &layout{extras: none, key: must, cas: must}, bucket: (*conn).unlockKey},
		mcbp.OpSet:          {layout: stored, bucket: (*conn).store},
		mcbp.OpReplace:      {layout: stored, bucket: (*conn).store},
		mcbp.OpAdd:          {layout: added, bucket: (*conn).store},
		opSetWithMeta:       {layout: copied, bucket: (*conn).storeWithMeta},
		opDelWithMeta:       {layout: copied, bucket: (*conn).storeWithMeta},
		opAddWithMeta:       {layout: copied, bucket: (*conn).storeWithMeta},
		mcbp.OpDelete:       {layout: removed, bucket: (*conn).store},
		mcbp.OpAppend:       {layout: extended, bucket: (*conn).appendOrPrepend},
		mcbp.OpPrepend:      {layout: extended, bucket: (*conn).appendOrPrepend},
		mcbp.OpIncrement:    {layout: counted, bucket: (*conn).arithmetic},
		mcbp.OpDecrement:    {layout: counted, bucket: (*conn).arithmetic},
		mcbp.OpTouch:        {layout: touched, bucket: (*conn).touch},
		mcbp.OpGetAndTouch:  {layout: touched, bucket: (*conn).touch},
		mcbp.OpGetRandomKey: {layout: &layout{extras: none | 1<<4 | 1<<5}, bucket: (*conn).randomKey},

		mcbp.OpStat: {
			layout: &layout{extras: none, key: may, value: may, datatype: mcbp.DatatypeJSON}, bucket: (*conn).stat,
		},
		mcbp.OpSetVBucket:          {layout: &layout{extras: 1 << 1, value: may, datatype: mcbp.DatatypeJSON}, bucket: (*conn).setVBucket},
		mcbp.OpGetVBucket:          {layout: &layout{extras: none, key: may}, bucket: (*conn).getVBucket},
		mcbp.OpDelVBucket:          {layout: &layout{extras: none, value: may}, bucket: (*conn).delVBucket},
		mcbp.OpGetAllVBSeqnos:      {layout: &layout{extras: none | 1<<4 | 1<<8}, bucket: (*conn).allVBSeqnos},
		mcbp.OpGetFailoverLog:      {layout: &layout{extras: none, cas: may}, bucket: (*conn).failoverLog},
		mcbp.OpObserveSeqno:        {layout: &layout{extras: none, value: must, cas: may}, bucket: (*conn).observeSeqno},
		mcbp.OpSeqnoPersistence:    {layout: &layout{extras: 1 << 8}, bucket: (*conn).seqnoPersistence},
		mcbp.OpCompactDB:           {bucket: (*conn).compact},
		mcbp.OpEnableTraffic:       {layout: bare, bucket: (*conn).setTraffic},
		mcbp.OpDisableTraffic:      {layout: bare, bucket: (*conn).setTraffic},
		mcbp.OpSetParam:            {layout: &layout{extras: 1 << 4, key: must, value: must}, bucket: (*conn).setParam},
		mcbp.OpCollectionsManifest: {layout: bare, bucket: (*conn).collectionsManifest},
		mcbp.OpSetManifest:         {layout: &layout{extras: none, value: must}, bucket: (*conn).setManifest},
		mcbp.OpGetCollectionID:     {layout: named, bucket: (*conn).collectionID},
		mcbp.OpGetScopeID:          {layout: named, bucket: (*conn).collectionID},
		mcbp.OpRangeScanCreate:     {layout: &layout{extras: none, value: must, datatype: mcbp.DatatypeJSON}, bucket: (*conn).createScan},
		mcbp.OpRangeScanContinue:   {layout: &layout{extras: 1 << scanContinueExtras}, bucket: (*conn).continueScan},
		mcbp.OpRangeScanCancel:     {layout: &layout{extras: 1 << scanIDLen}, bucket: (*conn).cancelScan},
		mcbp.OpPrepareSnapshot:     {layout: bare, bucket: onSnapshots(true, (*conn).prepareSnapshot)},
		mcbp.OpReleaseSnapshot:     {layout: bare, bucket: onSnapshots(true, (*conn).releaseSnapshot)},
		mcbp.OpDownloadSnapshot: {
			layout: &layout{extras: none, value: must, datatype: mcbp.DatatypeJSON}, bucket: onSnapshots(false, (*conn).downloadSnapshot),
		},
		mcbp.OpGetFileFragment: {layout: &layout{
			extras: none, key: must, value: must, datatype: mcbp.DatatypeJSON,
		}, bucket: onSnapshots(true, (*conn).getFragment)},
		mcbp.OpDCPOpen: {bucket: (*conn).openDCP},
	} {
		all[op] = c
	}
	for op := mcbp.OpSubdocGet; op <= mcbp.OpSubdocReplaceBody; op++ {
		all[op] = command{bucket: (*conn).subdocCommand}
	}
	for op := range all {
		all[op] = all[nonQuietOpcode(mcbp.Opcode(op))]
	}
	return all
}()

// command answers a request that is not addressed to a DCP producer or consumer.
func (c *conn) command(f mcbp.Frame) *mcbp.Packet {
	handlers := &commands[f.Opcode()]
	if handlers.node != nil {
		return handlers.node(c, f)
	}
	if name, ok := bucketInQuestion(f); ok {
		return c.describeBuckets(f, name)
	}
	b := c.bucket.Load()
	switch {
	case f.Opcode() == mcbp.OpStat && string(f.Key()) == threadsGroup:
		return c.statThreads(f)
	case f.Opcode() == mcbp.OpStat && string(f.Key()) == connectionsGroup:
		return c.statConnections(f)
	case b == nil:
		return c.answer(f, mcbp.StatusNoBucket)
	case b.guardrail() != mcbp.StatusSuccess && writesData(f.Opcode()):
		return c.answer(f, b.guardrail())
	case b.isWarmingUp() && !answeredWhileWarming(f):
		return c.answer(f, refusalWhileWarming(f.Opcode()))
	case b.shutsOut(f.Opcode()):
		return c.answer(f, mcbp.StatusTemporaryFailure)
	case handlers.bucket == nil:
		return c.answer(f, mcbp.StatusUnknownCommand)
	}
	for {
		answer := handlers.bucket(c, b, f)
		switch v := b.vb(f.VBucket()); {
		case answer == nil || answer.Status != statusHeld:
			return answer
		case c.end() != nil: // waiting would hold the streams up
			return c.answer(f, mcbp.StatusTemporaryFailure)
		case v != nil && !c.hold(v):
			return nil
		}
	}
}

// success is a successful answer with a value.
func success(f mcbp.Frame, value []byte) *mcbp.Packet {
	p := mcbp.Response(f, mcbp.StatusSuccess)
	p.Value = value
	return p
}

// noop answers NOOP, and QUIT unless it is quiet.
func (c *conn) noop(f mcbp.Frame) *mcbp.Packet {
	if isQuiet(f.Opcode()) {
		return nil
	}
	return c.answer(f, mcbp.StatusSuccess)
}

func (c *conn) version(f mcbp.Frame) *mcbp.Packet {
	return success(f, []byte(c.node.opts.Version.server()))
}

func (c *conn) listBuckets(f mcbp.Frame) *mcbp.Packet {
	names := slices.Sorted(maps.Keys(c.node.describeBuckets()))
	names = slices.DeleteFunc(names, func(name string) bool { return !c.maySelect(name) })
	return success(f, []byte(strings.Join(names, " ")))
}

func (c *conn) deleteBucket(f mcbp.Frame) *mcbp.Packet {
	isGraceful, isValid := c.node.opts.Version.parseDeleteValue(f.Value())
	if !isValid {
		return c.answer(f, mcbp.StatusInvalid)
	}
	return c.answer(f, c.node.deleteBucket(string(f.Key()), isGraceful, c))
}

// errorMap answers GET_ERROR_MAP with an error map in a version that the client supports. There is
// no map for version 0, which DCP consumers request.
func (c *conn) errorMap(f mcbp.Frame) *mcbp.Packet {
	if len(f.Value()) != 2 || f.VBucket() != 0 {
		return c.answer(f, mcbp.StatusInvalid)
	}
	version := min(binary.BigEndian.Uint16(f.Value()), 2)
	if version == 0 {
		return c.answer(f, mcbp.StatusKeyNotFound)
	}
	return success(f, fmt.Appendf(nil, `{"version":%d,"revision":1,"errors":{}}`, version))
}

// noBucket is the name that deselects the bucket.
const noBucket = "@no bucket@"

// selectBucket answers SELECT_BUCKET. A DCP connection keeps the bucket that it was opened on.
func (c *conn) selectBucket(f mcbp.Frame) *mcbp.Packet {
	if c.end() != nil {
		return c.answer(f, mcbp.StatusInvalid)
	}
	status := mcbp.StatusSuccess
	if string(f.Key()) == noBucket {
		c.bucket.Store(nil)
	} else if !c.maySelect(string(f.Key())) {
		status = mcbp.StatusNoAccess
	} else if !c.node.selectBucket(c, string(f.Key())) {
		status = mcbp.StatusKeyNotFound
	}
	return c.answer(f, status)
}

// createBucket answers CREATE_BUCKET. The request's key is the bucket's name. Its value is a module
// name, NUL, and "name=value" parameters separated by semicolons. Unknown parameters are accepted,
// as in engine 8.0.
func (c *conn) createBucket(f mcbp.Frame) *mcbp.Packet {
	module, config, ok := strings.Cut(string(f.Value()), "\x00")
	if !ok || module != "ep.so" || f.KeyLen() > maxBucketNameLen || !utf8.Valid(f.Key()) {
		return c.answer(f, mcbp.StatusInvalid)
	}
	settings, ok := parseBucketConfig(config)
	if !ok || (settings.since80 && c.node.opts.Version == Version72) {
		return c.answer(f, mcbp.StatusNotStored)
	}
	b, err := newBucket(c.node, string(f.Key()), settings.vbuckets, settings.quota, settings.traffic)
	if err != nil {
		return c.answer(f, mcbp.StatusNotStored)
	}
	b.uuid = settings.uuid
	b.dbname = settings.dbname
	b.ephemeral = settings.ephemeral
	b.documentSettings = settings.documentSettings
	b.useParameters(settings.parameters)
	if c.node.opts.Version != Version72 {
		b.manifest.Store(settings.manifest)
	}
	if old := c.node.bucket(b.name); old != nil {
		if status := old.offer(settings.parameters); status != mcbp.StatusSuccess {
			return c.answer(f, status)
		}
	}
	status, err := c.node.addBucket(b)
	why := ""
	if err != nil {
		c.node.log.Error("bucket_not_created", "bucket", b.name, "err", err)
		why = forClients(err)
	}
	return c.withReason(c.answer(f, status), why)
}

// layout specifies which headers are valid for a command, regardless of the content of the
// request's body. Like real engines, the node refuses a request with any other header, so that it
// never silently ignores an option that the client has set.
type layout struct {
	// extras is a bit set of the allowed lengths of the extras: bit n stands for n bytes.
	extras          uint64
	key, value, cas presence
	// datatype holds the allowed datatype bits.
	datatype mcbp.Datatype
}

// presence says whether a part of a request must be empty or 0, may be anything, or
// must not be empty.
type presence uint8

const (
	no presence = iota
	may
	must
)

func (p presence) allows(present bool) bool { return p == may || present == (p == must) }

// storedTypes holds the datatype bits that a client may set in a plain write, such as SET or
// APPEND. The xattr bit is not among them, because such writes can't supply extended attributes.
const storedTypes = mcbp.DatatypeJSON | mcbp.DatatypeSnappy

// allows checks the header of a request. It does not look at the body.
func (l *layout) allows(f mcbp.Frame) bool {
	value := int(f.BodyLen()) - f.ExtrasLen() - f.KeyLen()
	if f.Magic() == mcbp.MagicFramingRequest {
		value -= int(f[2]) // the length of the framing extras
	}
	return f.ExtrasLen() < 64 && l.extras>>f.ExtrasLen()&1 == 1 && l.key.allows(f.KeyLen() > 0) && l.value.allows(value > 0) &&
		l.cas.allows(f.CAS() != 0) && f.Datatype()&^l.datatype == 0
}

// tooLong returns the status with which to refuse a request whose body was too long to be read into
// memory. That is "invalid" if the header is wrong for the command anyway, and otherwise "too big".
func (l *layout) tooLong(f mcbp.Frame) mcbp.Status {
	if l != nil && !l.allows(f) {
		return mcbp.StatusInvalid
	}
	return mcbp.StatusTooBig
}

// validateRequest checks a request before any handler sees it, and records the options in its
// framing extras.
func (c *conn) validateRequest(f mcbp.Frame) (status mcbp.Status) {
	op := f.Opcode()
	if !c.authenticated && !commands[op].early {
		return mcbp.StatusNoAccess
	}
	if status := c.checkConfigOnly(op); status != mcbp.StatusSuccess {
		return status
	}
	if l := commands[op].layout; (l != nil && !l.allows(f)) || f.Datatype()&^c.features.datatypes() != 0 || isStreamCommand(op) {
		return mcbp.StatusInvalid
	}
	c.asked, status = c.framing(f)
	return status
}

// framingOptions holds the options in a request's framing extras.
type framingOptions struct {
	// durability is nil for a plain write.
	durability *mcbp.Durability
	// keepExpiry means that a document that exists keeps its expiry.
	keepExpiry bool
}

// framing reads the framing extras of a request. Options that the command does not have, and
// unknown ones, are refused.
func (c *conn) framing(f mcbp.Frame) (a framingOptions, status mcbp.Status) {
	if f.Magic() != mcbp.MagicFramingRequest {
		return a, mcbp.StatusSuccess
	}
	for rest := f.FramingExtras(); len(rest) > 0 && status == mcbp.StatusSuccess; {
		info, next, err := mcbp.NextFrameInfo(rest)
		if err != nil {
			return a, mcbp.StatusInvalid
		}
		rest = next
		switch info.ID {
		case mcbp.FrameInfoDurability:
			a.durability, status = durabilityIn(info.Data, f.Opcode())
		case mcbp.FrameInfoPreserveTTL:
			a.keepExpiry = true
			if status = onlyLen(info, 0); status == mcbp.StatusSuccess && !canKeepExpiry(f.Opcode()) {
				status = mcbp.StatusNotSupported
			}
		case mcbp.FrameInfoBarrier: // answers keep the order of requests, so there is nothing to hold back
			status = onlyLen(info, 0)
		case mcbp.FrameInfoStreamID:
			status = onlyLen(info, 2)
		case mcbp.FrameInfoImpersonate:
			status = c.actFor(string(info.Data))
		case mcbp.FrameInfoPrivilege: // this node doesn't support granting extra privileges
			status = mcbp.StatusInvalid
		default:
			status = mcbp.StatusUnknownFrameInfo
		}
	}
	return a, status
}

func onlyLen(info mcbp.FrameInfo, n int) mcbp.Status {
	if len(info.Data) != n {
		return mcbp.StatusInvalid
	}
	return mcbp.StatusSuccess
}

// actFor checks whether the logged-in user may send a request on behalf of the given user. Ordinary
// users may only name themselves. The cluster manager, whose name begins with "@", may name anyone,
// but the request still runs with the manager's own privileges.
func (c *conn) actFor(user string) mcbp.Status {
	own := cmp.Or(c.user, c.node.opts.User)
	switch {
	case user == "" || user == "^":
		return mcbp.StatusInvalid
	case own == "" || own[0] == '@' || user == own:
		return mcbp.StatusSuccess
	case user[0] == '^':
		// The prefix "^" marks a user in an external directory.
		return mcbp.StatusNotSupported
	}
	return mcbp.StatusNoAccess
}

// canKeepExpiry reports whether op supports the option to keep a document's expiry. APPEND and the
// counter commands keep the expiry anyway.
func canKeepExpiry(op mcbp.Opcode) bool {
	switch nonQuietOpcode(op) {
	case mcbp.OpSet, mcbp.OpReplace, mcbp.OpAppend, mcbp.OpPrepend, mcbp.OpIncrement, mcbp.OpDecrement:
		return true
	}
	return changesParts(op)
}

// changesParts reports whether a command changes parts of documents.
func changesParts(op mcbp.Opcode) bool {
	return (op >= mcbp.OpSubdocDictAdd && op <= mcbp.OpSubdocCounter) || op == mcbp.OpSubdocMultiMutation || op == mcbp.OpSubdocReplaceBody
}

// featureSet holds the features that a connection has negotiated with HELLO, one bit per feature.
type featureSet uint64

func (s featureSet) has(f mcbp.Feature) bool { return f < 64 && s&(1<<f) != 0 }

func (s *featureSet) add(f mcbp.Feature) { *s |= 1 << f }

// list returns the features in ascending order.
func (s featureSet) list() (features []mcbp.Feature) {
	for f := range mcbp.Feature(64) {
		if s.has(f) {
			features = append(features, f)
		}
	}
	return features
}

// offered is the set of features that the node agrees to if a client requests them in HELLO.
var offered = func() (s featureSet) {
	for _, f := range []mcbp.Feature{
		mcbp.FeatureMutationSeqno,
		mcbp.FeatureXattr,
		mcbp.FeatureXerror,
		mcbp.FeatureSelectBucket,
		mcbp.FeatureSnappy,
		mcbp.FeatureJSON,
		mcbp.FeatureDuplex,
		mcbp.FeatureAltRequest,
		mcbp.FeatureSyncReplication,
		mcbp.FeatureCollections,
		mcbp.FeatureCreateAsDeleted,
		mcbp.FeatureDocumentMacros,
		mcbp.FeatureReplaceBody,
		mcbp.FeaturePreserveExpiry,
		mcbp.FeatureSubdocReplicaRead, // stands for range scans too
		mcbp.FeatureClusterMapKnown,
		mcbp.FeatureDedupeNotMyVBucket,
		mcbp.FeatureClusterMapPushBrief,
		mcbp.FeatureBinaryXattr,
		mcbp.FeatureAccessDeleted,
	} {
		s.add(f)
	}
	return s
}()

// dependencies maps a feature to another feature that it requires. Engines refuse a HELLO that
// requests the former without the latter.
var dependencies = map[mcbp.Feature]mcbp.Feature{
	mcbp.FeatureClusterMapPushBrief: mcbp.FeatureDuplex,
	mcbp.FeatureDocumentMacros:      mcbp.FeatureXattr,
}

// hello answers HELLO with the requested features that the node supports, in ascending order. They
// replace the ones from an earlier HELLO.
func (c *conn) hello(f mcbp.Frame) *mcbp.Packet {
	list := f.Value()
	if len(list)%2 != 0 || f.KeyLen() > mcbp.MaxAgentNameLen {
		return c.answer(f, mcbp.StatusInvalid)
	}
	var wanted featureSet
	for ; len(list) > 0; list = list[2:] {
		if feature := mcbp.Feature(binary.BigEndian.Uint16(list)); feature < 64 {
			wanted.add(feature)
		}
	}
	for feature, other := range dependencies {
		if wanted.has(feature) && !wanted.has(other) {
			return c.answer(f, mcbp.StatusInvalid)
		}
	}
	c.features = wanted & offered
	var agreed []byte
	for _, feature := range c.features.list() {
		agreed = binary.BigEndian.AppendUint16(agreed, uint16(feature))
	}
	c.reply(success(f, agreed)) // before any announcement
	c.announce()
	return nil
}

// datatypes returns the datatype bits that a connection with these features may send and receive.
func (s featureSet) datatypes() mcbp.Datatype {
	var d mcbp.Datatype
	if s.has(mcbp.FeatureJSON) {
		d |= mcbp.DatatypeJSON
	}
	if s.has(mcbp.FeatureSnappy) {
		d |= mcbp.DatatypeSnappy
	}
	if s.has(mcbp.FeatureXattr) {
		d |= mcbp.DatatypeXattr
	}
	return d
}

// compatibleStatus maps a status to one that the peer understands. Peers that have not negotiated
// extended errors only get the original status codes.
func (c *conn) compatibleStatus(f mcbp.Frame, status mcbp.Status) mcbp.Status {
	if c.features.has(mcbp.FeatureXerror) {
		return status
	}
	switch status {
	case mcbp.StatusLocked:
		op := f.Opcode()
		if op == mcbp.OpGetLocked || op == mcbp.OpUnlockKey || changesParts(op) || (nonQuietOpcode(op) == mcbp.OpDelete && f.CAS() != 0) {
			return mcbp.StatusTemporaryFailure
		}
		return mcbp.StatusKeyExists
	case mcbp.StatusNotLocked, mcbp.StatusSyncWriteInProgress, mcbp.StatusSyncWriteRecommitInProgress:
		return mcbp.StatusTemporaryFailure
	}
	return status
}

// A quiet read is only answered if it finds the document, and a quiet mutation only if it fails. A
// client sends many quiet commands and then a NOOP, whose answer means that all of them are done.

// ordinaryForms maps quiet commands to their ordinary form, and all other opcodes to 0. GETQ has no
// entry, because the opcode of GET is itself 0; [nonQuietOpcode] treats it separately.
var ordinaryForms = [256]mcbp.Opcode{
	mcbp.OpGetKQ:        mcbp.OpGetK,
	mcbp.OpGetAndTouchQ: mcbp.OpGetAndTouch,
	mcbp.OpSetQ:         mcbp.OpSet,
	mcbp.OpAddQ:         mcbp.OpAdd,
	mcbp.OpReplaceQ:     mcbp.OpReplace,
	mcbp.OpDeleteQ:      mcbp.OpDelete,
	mcbp.OpAppendQ:      mcbp.OpAppend,
	mcbp.OpPrependQ:     mcbp.OpPrepend,
	mcbp.OpIncrementQ:   mcbp.OpIncrement,
	mcbp.OpDecrementQ:   mcbp.OpDecrement,
	mcbp.OpQuitQ:        mcbp.OpQuit,
}

// nonQuietOpcode is the ordinary form of a command, quiet or not.
func nonQuietOpcode(op mcbp.Opcode) mcbp.Opcode {
	switch {
	case ordinaryForms[op] != 0:
		return ordinaryForms[op]
	case op == mcbp.OpGetQ:
		return mcbp.OpGet
	}
	return op
}

func isQuiet(op mcbp.Opcode) bool { return nonQuietOpcode(op) != op }

// isQuietRead reports whether op is a quiet read, which gets no answer if the document is missing.
func isQuietRead(op mcbp.Opcode) bool {
	return op == mcbp.OpGetQ || op == mcbp.OpGetKQ || op == mcbp.OpGetAndTouchQ
}

var errNoPrivilege = errors.New("kvnode: missing privilege, and the peer has not negotiated extended errors")

// privilegeFor is the privilege that engines require for a request; empty if none. Commands that
// this node does not have are not listed.
func (v Version) privilegeFor(f mcbp.Frame) string {
	switch f.Opcode() {
	case mcbp.OpCreateBucket, mcbp.OpDeleteBucket, mcbp.OpSetVBucket, mcbp.OpDelVBucket, mcbp.OpSetManifest:
		return v.choose("BucketManagement", "NodeSupervisor")
	case mcbp.OpEnableTraffic, mcbp.OpDisableTraffic, mcbp.OpSeqnoPersistence, mcbp.OpCompactDB:
		return v.choose("NodeManagement", "NodeSupervisor")
	case mcbp.OpSetClusterConfig, opRefreshPasswords, opRefreshRBAC:
		return v.choose("SecurityManagement", "NodeSupervisor")
	case mcbp.OpSetParam, mcbp.OpPrepareSnapshot, mcbp.OpReleaseSnapshot, mcbp.OpDownloadSnapshot, mcbp.OpGetFileFragment:
		return v.choose("NodeManagement", "Administrator")
	case mcbp.OpSetDataIngress:
		return "BucketThrottleManagement"
	case mcbp.OpStat:
		if group := string(f.Key()); strings.HasPrefix(group, bucketDetailsGroup) || group == threadsGroup || group == connectionsGroup {
			return "Stats"
		}
		return "SimpleStats"
	case mcbp.OpDCPOpen:
		if open, err := mcbp.ParseOpen(f); err == nil && open.Flags&mcbp.OpenFlagProducer == 0 {
			return "DcpConsumer"
		}
		return "DcpProducer"
	case mcbp.OpDCPAddStream, mcbp.OpDCPCloseStream:
		return "DcpProducer"
	case mcbp.OpDCPStreamReq:
		return "DcpStream"
	}
	return ""
}

// authorise reports whether the user has the privileges for a request. If not, it sends the client
// a "no access" answer.
//
// A client that hasn't negotiated extended errors is disconnected instead, as in real engines. In
// that case authorise returns an error, which makes the caller close the connection.
func (c *conn) authorise(f mcbp.Frame) (bool, error) {
	needed := ""
	if lacked := c.node.opts.WithoutPrivileges; c.user != "" {
		needed = c.missingPrivilege(f)
	} else if len(lacked) > 0 && c.authenticated && slices.Contains(lacked, c.node.opts.Version.privilegeFor(f)) {
		needed = c.node.opts.Version.privilegeFor(f)
	}
	if needed == "" {
		return true, nil
	}
	if !c.features.has(mcbp.FeatureXerror) {
		return false, errNoPrivilege
	}
	why := fmt.Sprintf("Authorization failure: can't execute %v operation without the %s privilege", f.Opcode(), needed)
	if f.Opcode() == mcbp.OpDCPStreamReq { // for this request, engines don't name the missing privilege
		why = ""
	}
	c.reply(c.withReason(mcbp.Response(f, mcbp.StatusNoAccess), why))
	return false, nil
}

// withJSON sets a JSON value on the answer p.
func (c *conn) withJSON(p *mcbp.Packet, value []byte) *mcbp.Packet {
	p.Value, p.Datatype = value, mcbp.DatatypeJSON&c.features.datatypes()
	return p
}

// withReason adds the reason for an error, if any, to an answer in the form that clients expect.
func (c *conn) withReason(p *mcbp.Packet, reason string) *mcbp.Packet {
	if reason == "" {
		return p
	}
	return c.withJSON(p, mustMarshal(map[string]any{"error": map[string]string{"context": reason}}))
}
