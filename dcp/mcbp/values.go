package mcbp

import (
	"fmt"
	"strings"
)

// Datatype is a set of bits that describe the value of a frame.
type Datatype byte

// The datatype bits.
const (
	DatatypeJSON   Datatype = 0x01
	DatatypeSnappy Datatype = 0x02
	DatatypeXattr  Datatype = 0x04

	// datatypeAny are the bits allowed for documents.
	datatypeAny = DatatypeJSON | DatatypeSnappy | DatatypeXattr
)

// String lists the bits, as in "json|snappy".
func (d Datatype) String() string {
	var names []string
	for _, bit := range []struct {
		d    Datatype
		name string
	}{{DatatypeJSON, "json"}, {DatatypeSnappy, "snappy"}, {DatatypeXattr, "xattr"}} {
		if d&bit.d != 0 {
			names = append(names, bit.name)
		}
	}
	if rest := d &^ datatypeAny; rest != 0 {
		names = append(names, fmt.Sprintf("%#02x", byte(rest)))
	}
	if len(names) == 0 {
		return "raw"
	}
	return strings.Join(names, "|")
}

// Feature is a capability negotiated by HELLO.
type Feature uint16

// The features.
const (
	FeatureTLS                 Feature = 0x02
	FeatureMutationSeqno       Feature = 0x04
	FeatureXattr               Feature = 0x06
	FeatureXerror              Feature = 0x07
	FeatureSelectBucket        Feature = 0x08
	FeatureSnappy              Feature = 0x0a
	FeatureJSON                Feature = 0x0b
	FeatureDuplex              Feature = 0x0c
	FeatureAltRequest          Feature = 0x10
	FeatureSyncReplication     Feature = 0x11
	FeatureCollections         Feature = 0x12
	FeaturePreserveExpiry      Feature = 0x14
	FeatureCreateAsDeleted     Feature = 0x17
	FeatureDocumentMacros      Feature = 0x18
	FeatureReplaceBody         Feature = 0x19
	FeatureSubdocReplicaRead   Feature = 0x1c
	FeatureClusterMapKnown     Feature = 0x1d
	FeatureDedupeNotMyVBucket  Feature = 0x1e
	FeatureClusterMapPushBrief Feature = 0x1f
	FeatureBinaryXattr         Feature = 0x21
	FeatureAccessDeleted       Feature = 0x23
)

var featureNames = map[Feature]string{
	FeatureTLS:                 "tls",
	FeatureMutationSeqno:       "mutation_seqno",
	FeatureXattr:               "xattr",
	FeatureXerror:              "xerror",
	FeatureSelectBucket:        "select_bucket",
	FeatureSnappy:              "snappy",
	FeatureJSON:                "json",
	FeatureDuplex:              "duplex",
	FeatureAltRequest:          "alt_request",
	FeatureSyncReplication:     "sync_replication",
	FeatureCollections:         "collections",
	FeaturePreserveExpiry:      "preserve_expiry",
	FeatureCreateAsDeleted:     "subdoc_create_as_deleted",
	FeatureDocumentMacros:      "subdoc_document_macros",
	FeatureReplaceBody:         "subdoc_replace_body_with_xattr",
	FeatureSubdocReplicaRead:   "subdoc_replica_read",
	FeatureClusterMapKnown:     "clustermap_known_version",
	FeatureDedupeNotMyVBucket:  "dedupe_not_my_vbucket",
	FeatureClusterMapPushBrief: "clustermap_push_brief",
	FeatureBinaryXattr:         "subdoc_binary_xattr",
	FeatureAccessDeleted:       "subdoc_access_deleted",
}

// String is the feature's name and number.
func (f Feature) String() string {
	if name, ok := featureNames[f]; ok {
		return fmt.Sprintf("%s (0x%02x)", name, uint16(f))
	}
	return fmt.Sprintf("feature 0x%02x", uint16(f))
}

// VBucketState is the state of one copy of a vbucket. The zero value means that there is no copy;
// engines never send it.
type VBucketState byte

// The states.
const (
	VBucketMissing VBucketState = 0
	VBucketActive  VBucketState = 1
	VBucketReplica VBucketState = 2
	VBucketPending VBucketState = 3
	VBucketDead    VBucketState = 4
)

var vbucketStateNames = [...]string{"missing", "active", "replica", "pending", "dead"}

// String returns the name that engines use for the state in their statistics.
func (s VBucketState) String() string {
	if int(s) < len(vbucketStateNames) {
		return vbucketStateNames[s]
	}
	return fmt.Sprintf("state %d", byte(s))
}

// ParseVBucketState parses a state name as it appears in an engine's statistics.
func ParseVBucketState(word string) (VBucketState, error) {
	for i, name := range vbucketStateNames {
		if name == word {
			return VBucketState(i), nil
		}
	}
	return VBucketMissing, fmt.Errorf("mcbp: unknown vbucket state %q", word)
}

// EndReason says why a producer ended a stream. Any value that is not named here means that the
// stream failed.
type EndReason uint32

// The reasons of a STREAM_END.
const (
	EndOK             EndReason = 0
	EndClosed         EndReason = 1
	EndStateChanged   EndReason = 2
	EndDisconnected   EndReason = 3
	EndTooSlow        EndReason = 4
	EndBackfillFailed EndReason = 5
	EndRollback       EndReason = 6
	EndFilterEmpty    EndReason = 7
	EndLostPrivileges EndReason = 8
)

var endReasonNames = [...]string{
	"ok", "closed", "state changed", "disconnected", "too slow", "backfill failed", "rollback", "filter empty", "lost privileges",
}

// String describes the reason.
func (r EndReason) String() string {
	if int64(r) < int64(len(endReasonNames)) {
		return endReasonNames[r]
	}
	return fmt.Sprintf("reason %#x", uint32(r))
}

// Flags of ADD_STREAM and STREAM_REQ. Replication only uses the first.
const (
	StreamFlagTakeover      uint32 = 0x001
	StreamFlagDiskOnly      uint32 = 0x002
	StreamFlagToLatest      uint32 = 0x004
	StreamFlagActiveOnly    uint32 = 0x010
	StreamFlagStrictVBUUID  uint32 = 0x020
	StreamFlagFromLatest    uint32 = 0x040
	StreamFlagIgnorePurged  uint32 = 0x080
	StreamFlagCacheTransfer uint32 = 0x100
)

// Flags of DCP_OPEN, and the two combinations that replication uses.
const (
	OpenFlagProducer           uint32 = 0x001
	OpenFlagNotifier           uint32 = 0x002 // removed from the protocol: must not be set
	OpenFlagXattrs             uint32 = 0x004
	OpenFlagNoValue            uint32 = 0x008
	OpenFlagDeleteTimes        uint32 = 0x020
	OpenFlagNoValueKeepType    uint32 = 0x040
	OpenFlagDeletedUserXattrs  uint32 = 0x100
	OpenFlagSkipInitialDeletes uint32 = 0x200
	OpenFlagsReplicaConsumer          = OpenFlagXattrs | OpenFlagDeleteTimes | OpenFlagDeletedUserXattrs
	OpenFlagsReplicaProducer          = OpenFlagsReplicaConsumer | OpenFlagProducer
	MaxConnectionNameLen              = 200
	MaxAgentNameLen                   = 250
	EndSeqnoForever            uint64 = 0xffffffffffffffff
)

// Opcode is a command, byte 1 of a frame.
type Opcode byte

// Commands used by cluster managers, replications and plain clients. Those that end in Q are quiet:
// the node only answers them for certain outcomes.
const (
	OpGet                  Opcode = 0x00
	OpSet                  Opcode = 0x01
	OpAdd                  Opcode = 0x02
	OpReplace              Opcode = 0x03
	OpDelete               Opcode = 0x04
	OpIncrement            Opcode = 0x05
	OpDecrement            Opcode = 0x06
	OpQuit                 Opcode = 0x07
	OpGetQ                 Opcode = 0x09
	OpNoop                 Opcode = 0x0a
	OpVersion              Opcode = 0x0b
	OpGetK                 Opcode = 0x0c
	OpGetKQ                Opcode = 0x0d
	OpAppend               Opcode = 0x0e
	OpPrepend              Opcode = 0x0f
	OpStat                 Opcode = 0x10
	OpSetQ                 Opcode = 0x11
	OpAddQ                 Opcode = 0x12
	OpReplaceQ             Opcode = 0x13
	OpDeleteQ              Opcode = 0x14
	OpIncrementQ           Opcode = 0x15
	OpDecrementQ           Opcode = 0x16
	OpQuitQ                Opcode = 0x17
	OpAppendQ              Opcode = 0x19
	OpPrependQ             Opcode = 0x1a
	OpTouch                Opcode = 0x1c
	OpGetAndTouch          Opcode = 0x1d
	OpGetAndTouchQ         Opcode = 0x1e
	OpHello                Opcode = 0x1f
	OpSASLListMechs        Opcode = 0x20
	OpSASLAuth             Opcode = 0x21
	OpSASLStep             Opcode = 0x22
	OpSetDataIngress       Opcode = 0x2b
	OpSetVBucket           Opcode = 0x3d
	OpGetVBucket           Opcode = 0x3e
	OpDelVBucket           Opcode = 0x3f
	OpGetAllVBSeqnos       Opcode = 0x48
	OpDCPOpen              Opcode = 0x50
	OpDCPAddStream         Opcode = 0x51
	OpDCPCloseStream       Opcode = 0x52
	OpDCPStreamReq         Opcode = 0x53
	OpDCPGetFailoverLog    Opcode = 0x54
	OpDCPStreamEnd         Opcode = 0x55
	OpDCPSnapshotMarker    Opcode = 0x56
	OpDCPMutation          Opcode = 0x57
	OpDCPDeletion          Opcode = 0x58
	OpDCPExpiration        Opcode = 0x59
	OpDCPFlush             Opcode = 0x5a
	OpDCPSetVBucketState   Opcode = 0x5b
	OpDCPNoop              Opcode = 0x5c
	OpDCPBufferAck         Opcode = 0x5d
	OpDCPControl           Opcode = 0x5e
	OpDCPSystemEvent       Opcode = 0x5f
	OpDCPPrepare           Opcode = 0x60
	OpDCPSeqnoAcknowledged Opcode = 0x61
	OpDCPCommit            Opcode = 0x62
	OpDCPAbort             Opcode = 0x63
	OpDCPSeqnoAdvanced     Opcode = 0x64
	OpDCPOSOSnapshot       Opcode = 0x65
	OpDCPCacheTransfer     Opcode = 0x66
	OpDCPCacheTransferEnd  Opcode = 0x67
	OpSetParam             Opcode = 0x82
	OpGetReplica           Opcode = 0x83
	OpCreateBucket         Opcode = 0x85
	OpDeleteBucket         Opcode = 0x86
	OpListBuckets          Opcode = 0x87
	OpSelectBucket         Opcode = 0x89
	OpObserveSeqno         Opcode = 0x91
	OpGetLocked            Opcode = 0x94
	OpUnlockKey            Opcode = 0x95
	OpGetFailoverLog       Opcode = 0x96
	OpGetMeta              Opcode = 0xa0
	opSetWithMeta          Opcode = 0xa2
	opAddWithMeta          Opcode = 0xa4
	opDelWithMeta          Opcode = 0xa8
	OpEnableTraffic        Opcode = 0xad
	OpDisableTraffic       Opcode = 0xae
	OpCheckpointPersist    Opcode = 0xb1 // obsolete
	OpCompactDB            Opcode = 0xb3
	OpSetClusterConfig     Opcode = 0xb4
	OpGetClusterConfig     Opcode = 0xb5
	OpGetRandomKey         Opcode = 0xb6
	OpSeqnoPersistence     Opcode = 0xb7
	OpSetManifest          Opcode = 0xb9
	OpCollectionsManifest  Opcode = 0xba
	OpGetCollectionID      Opcode = 0xbb
	OpGetScopeID           Opcode = 0xbc
	OpSubdocGet            Opcode = 0xc5
	OpSubdocExists         Opcode = 0xc6
	OpSubdocDictAdd        Opcode = 0xc7
	OpSubdocDictUpsert     Opcode = 0xc8
	OpSubdocDelete         Opcode = 0xc9
	OpSubdocReplace        Opcode = 0xca
	OpSubdocArrayPushLast  Opcode = 0xcb
	OpSubdocArrayPushFirst Opcode = 0xcc
	OpSubdocArrayInsert    Opcode = 0xcd
	OpSubdocArrayAddUnique Opcode = 0xce
	OpSubdocCounter        Opcode = 0xcf
	OpSubdocMultiLookup    Opcode = 0xd0
	OpSubdocMultiMutation  Opcode = 0xd1
	OpSubdocGetCount       Opcode = 0xd2
	OpSubdocReplaceBody    Opcode = 0xd3
	OpRangeScanCreate      Opcode = 0xda
	OpRangeScanContinue    Opcode = 0xdb
	OpRangeScanCancel      Opcode = 0xdc
	OpPrepareSnapshot      Opcode = 0xe0
	OpReleaseSnapshot      Opcode = 0xe1
	OpDownloadSnapshot     Opcode = 0xe2
	OpGetFileFragment      Opcode = 0xe3
	OpGetErrorMap          Opcode = 0xfe
)

var opcodeNames = [256]string{
	OpGet:                  "GET",
	OpSet:                  "SET",
	OpAdd:                  "ADD",
	OpReplace:              "REPLACE",
	OpDelete:               "DELETE",
	OpIncrement:            "INCREMENT",
	OpDecrement:            "DECREMENT",
	OpQuit:                 "QUIT",
	OpGetQ:                 "GETQ",
	OpNoop:                 "NOOP",
	OpVersion:              "VERSION",
	OpGetK:                 "GETK",
	OpGetKQ:                "GETKQ",
	OpAppend:               "APPEND",
	OpPrepend:              "PREPEND",
	OpStat:                 "STAT",
	OpSetQ:                 "SETQ",
	OpAddQ:                 "ADDQ",
	OpReplaceQ:             "REPLACEQ",
	OpDeleteQ:              "DELETEQ",
	OpIncrementQ:           "INCREMENTQ",
	OpDecrementQ:           "DECREMENTQ",
	OpQuitQ:                "QUITQ",
	OpAppendQ:              "APPENDQ",
	OpPrependQ:             "PREPENDQ",
	OpTouch:                "TOUCH",
	OpGetAndTouch:          "GAT",
	OpGetAndTouchQ:         "GATQ",
	OpHello:                "HELLO",
	OpSASLListMechs:        "SASL_LIST_MECHS",
	OpSASLAuth:             "SASL_AUTH",
	OpSASLStep:             "SASL_STEP",
	OpSetDataIngress:       "SET_BUCKET_DATA_INGRESS",
	OpSetVBucket:           "SET_VBUCKET",
	OpGetVBucket:           "GET_VBUCKET",
	OpDelVBucket:           "DEL_VBUCKET",
	OpGetAllVBSeqnos:       "GET_ALL_VB_SEQNOS",
	OpDCPOpen:              "DCP_OPEN",
	OpDCPAddStream:         "DCP_ADD_STREAM",
	OpDCPCloseStream:       "DCP_CLOSE_STREAM",
	OpDCPStreamReq:         "DCP_STREAM_REQ",
	OpDCPGetFailoverLog:    "DCP_GET_FAILOVER_LOG",
	OpDCPStreamEnd:         "DCP_STREAM_END",
	OpDCPSnapshotMarker:    "DCP_SNAPSHOT_MARKER",
	OpDCPMutation:          "DCP_MUTATION",
	OpDCPDeletion:          "DCP_DELETION",
	OpDCPExpiration:        "DCP_EXPIRATION",
	OpDCPFlush:             "DCP_FLUSH",
	OpDCPSetVBucketState:   "DCP_SET_VBUCKET_STATE",
	OpDCPNoop:              "DCP_NOOP",
	OpDCPBufferAck:         "DCP_BUFFER_ACK",
	OpDCPControl:           "DCP_CONTROL",
	OpDCPSystemEvent:       "DCP_SYSTEM_EVENT",
	OpDCPPrepare:           "DCP_PREPARE",
	OpDCPSeqnoAcknowledged: "DCP_SEQNO_ACKNOWLEDGED",
	OpDCPCommit:            "DCP_COMMIT",
	OpDCPAbort:             "DCP_ABORT",
	OpDCPSeqnoAdvanced:     "DCP_SEQNO_ADVANCED",
	OpDCPOSOSnapshot:       "DCP_OSO_SNAPSHOT",
	OpDCPCacheTransfer:     "DCP_CACHE_TRANSFER",
	OpDCPCacheTransferEnd:  "DCP_CACHE_TRANSFER_END",
	OpSetParam:             "SET_PARAM",
	OpGetReplica:           "GET_REPLICA",
	OpCreateBucket:         "CREATE_BUCKET",
	OpDeleteBucket:         "DELETE_BUCKET",
	OpListBuckets:          "LIST_BUCKETS",
	OpSelectBucket:         "SELECT_BUCKET",
	OpObserveSeqno:         "OBSERVE_SEQNO",
	OpGetLocked:            "GET_LOCKED",
	OpUnlockKey:            "UNLOCK_KEY",
	OpGetFailoverLog:       "GET_FAILOVER_LOG",
	OpGetMeta:              "GET_META",
	opSetWithMeta:          "SET_WITH_META",
	opAddWithMeta:          "ADD_WITH_META",
	opDelWithMeta:          "DEL_WITH_META",
	OpEnableTraffic:        "ENABLE_TRAFFIC",
	OpDisableTraffic:       "DISABLE_TRAFFIC",
	OpCheckpointPersist:    "CHECKPOINT_PERSISTENCE",
	OpCompactDB:            "COMPACT_DB",
	OpSetClusterConfig:     "SET_CLUSTER_CONFIG",
	OpGetClusterConfig:     "GET_CLUSTER_CONFIG",
	OpGetRandomKey:         "GET_RANDOM_KEY",
	OpSeqnoPersistence:     "SEQNO_PERSISTENCE",
	OpSetManifest:          "SET_COLLECTIONS_MANIFEST",
	OpCollectionsManifest:  "GET_COLLECTIONS_MANIFEST",
	OpGetCollectionID:      "GET_COLLECTION_ID",
	OpGetScopeID:           "GET_SCOPE_ID",
	OpSubdocGet:            "SUBDOC_GET",
	OpSubdocExists:         "SUBDOC_EXISTS",
	OpSubdocDictAdd:        "SUBDOC_DICT_ADD",
	OpSubdocDictUpsert:     "SUBDOC_DICT_UPSERT",
	OpSubdocDelete:         "SUBDOC_DELETE",
	OpSubdocReplace:        "SUBDOC_REPLACE",
	OpSubdocArrayPushLast:  "SUBDOC_ARRAY_PUSH_LAST",
	OpSubdocArrayPushFirst: "SUBDOC_ARRAY_PUSH_FIRST",
	OpSubdocArrayInsert:    "SUBDOC_ARRAY_INSERT",
	OpSubdocArrayAddUnique: "SUBDOC_ARRAY_ADD_UNIQUE",
	OpSubdocCounter:        "SUBDOC_COUNTER",
	OpSubdocMultiLookup:    "SUBDOC_MULTI_LOOKUP",
	OpSubdocMultiMutation:  "SUBDOC_MULTI_MUTATION",
	OpSubdocGetCount:       "SUBDOC_GET_COUNT",
	OpSubdocReplaceBody:    "SUBDOC_REPLACE_BODY_WITH_XATTR",
	OpRangeScanCreate:      "RANGE_SCAN_CREATE",
	OpRangeScanContinue:    "RANGE_SCAN_CONTINUE",
	OpRangeScanCancel:      "RANGE_SCAN_CANCEL",
	OpPrepareSnapshot:      "PREPARE_SNAPSHOT",
	OpReleaseSnapshot:      "RELEASE_SNAPSHOT",
	OpDownloadSnapshot:     "DOWNLOAD_SNAPSHOT",
	OpGetFileFragment:      "GET_FILE_FRAGMENT",
	OpGetErrorMap:          "GET_ERROR_MAP",
}

// String is the name in the protocol's documentation, or the number.
func (o Opcode) String() string {
	if name := opcodeNames[o]; name != "" {
		return name
	}
	return fmt.Sprintf("opcode %#02x", byte(o))
}

// Status is the outcome in a response. It implements error, so that errors.Is can find it in a
// chain of causes. [StatusSuccess] is never returned as an error.
type Status uint16

// Statuses that matter to replication and rebalance.
const (
	StatusSuccess           Status = 0x00
	StatusKeyNotFound       Status = 0x01
	StatusKeyExists         Status = 0x02
	StatusTooBig            Status = 0x03
	StatusInvalid           Status = 0x04
	StatusNotStored         Status = 0x05
	StatusNotANumber        Status = 0x06
	StatusNotMyVBucket      Status = 0x07
	StatusNoBucket          Status = 0x08
	StatusLocked            Status = 0x09
	StatusStreamNotFound    Status = 0x0a
	StatusOpaqueNoMatch     Status = 0x0b
	StatusWouldThrottle     Status = 0x0c
	StatusConfigOnly        Status = 0x0d
	StatusNotLocked         Status = 0x0e
	StatusAuthStale         Status = 0x1f
	StatusAuthError         Status = 0x20
	StatusAuthContinue      Status = 0x21
	StatusRange             Status = 0x22
	StatusRollback          Status = 0x23
	StatusNoAccess          Status = 0x24
	StatusNotInitialized    Status = 0x25
	StatusKeyNotAvailable   Status = 0x26
	StatusBucketPaused      Status = 0x50
	StatusUnknownFrameInfo  Status = 0x80
	StatusUnknownCommand    Status = 0x81
	StatusNoMemory          Status = 0x82
	StatusNotSupported      Status = 0x83
	StatusInternalError     Status = 0x84
	StatusBusy              Status = 0x85
	StatusTemporaryFailure  Status = 0x86
	StatusUnknownCollection Status = 0x88
	StatusManifestAhead     Status = 0x8a
	StatusUnknownScope      Status = 0x8c
	StatusStreamIDInvalid   Status = 0x8d

	// The user exceeds a quota.
	StatusRateLimitedIngress     Status = 0x30
	StatusRateLimitedEgress      Status = 0x31
	StatusRateLimitedConnections Status = 0x32
	StatusRateLimitedCommands    Status = 0x33

	// The bucket accepts no writes until space is freed.
	StatusBucketTooLarge        Status = 0x35
	StatusResidentRatioTooLow   Status = 0x36
	StatusBucketDataTooLarge    Status = 0x37
	StatusBucketDiskSpaceTooLow Status = 0x38

	// Sub-document operations.
	StatusXattrInvalid                  Status = 0x87
	StatusSubdocPathNotFound            Status = 0xc0
	StatusSubdocPathMismatch            Status = 0xc1
	StatusSubdocPathInvalid             Status = 0xc2
	StatusSubdocPathTooLong             Status = 0xc3
	StatusSubdocTooDeep                 Status = 0xc4
	StatusSubdocCannotInsert            Status = 0xc5
	StatusSubdocNotJSON                 Status = 0xc6
	StatusSubdocNumberRange             Status = 0xc7
	StatusSubdocDeltaInvalid            Status = 0xc8
	StatusSubdocPathExists              Status = 0xc9
	StatusSubdocValueTooDeep            Status = 0xca
	StatusSubdocInvalidCombination      Status = 0xcb
	StatusSubdocMultiPathFailure        Status = 0xcc
	StatusSubdocSuccessDeleted          Status = 0xcd
	StatusSubdocXattrFlags              Status = 0xce
	StatusSubdocUnknownMacro            Status = 0xd0
	StatusSubdocUnknownVirtualXattr     Status = 0xd1
	StatusSubdocVirtualXattrReadOnly    Status = 0xd2
	StatusSubdocMultiPathFailureDeleted Status = 0xd3
	StatusSubdocXattrOrder              Status = 0xd4
	StatusSubdocUnknownVirtualMacro     Status = 0xd5
	StatusSubdocNotDeleted              Status = 0xd6
	StatusSubdocDeletedBody             Status = 0xd7
	StatusSubdocNotBinary               Status = 0xd8

	// Durable writes.
	StatusDurabilityInvalidLevel      Status = 0xa0
	StatusDurabilityImpossible        Status = 0xa1
	StatusSyncWriteInProgress         Status = 0xa2
	StatusSyncWriteAmbiguous          Status = 0xa3
	StatusSyncWriteRecommitInProgress Status = 0xa4

	// Range scans. StatusVBUUIDNotEqual means that the requested snapshot belongs to a different
	// vbucket history.
	StatusRangeScanCancelled Status = 0xa5
	StatusRangeScanMore      Status = 0xa6
	StatusRangeScanComplete  Status = 0xa7
	StatusVBUUIDNotEqual     Status = 0xa8
)

var statusNames = map[Status]string{
	StatusSuccess:           "success",
	StatusKeyNotFound:       "not found",
	StatusKeyExists:         "exists",
	StatusTooBig:            "too big",
	StatusInvalid:           "invalid arguments",
	StatusNotStored:         "not stored",
	StatusNotANumber:        "not a number",
	StatusNotMyVBucket:      "not my vbucket",
	StatusNoBucket:          "no bucket",
	StatusLocked:            "locked",
	StatusStreamNotFound:    "stream not found",
	StatusOpaqueNoMatch:     "opaque does not match the stream",
	StatusWouldThrottle:     "would be throttled",
	StatusConfigOnly:        "the bucket has no data on this node",
	StatusNotLocked:         "not locked",
	StatusAuthStale:         "authentication stale",
	StatusAuthError:         "authentication failed",
	StatusAuthContinue:      "authentication continues",
	StatusRange:             "out of range",
	StatusRollback:          "rollback",
	StatusNoAccess:          "no access",
	StatusNotInitialized:    "node not initialized",
	StatusKeyNotAvailable:   "encryption key not available",
	StatusBucketPaused:      "bucket paused",
	StatusUnknownFrameInfo:  "unknown frame info",
	StatusUnknownCommand:    "unknown command",
	StatusNoMemory:          "no memory",
	StatusNotSupported:      "not supported",
	StatusInternalError:     "internal error",
	StatusBusy:              "busy",
	StatusTemporaryFailure:  "temporary failure",
	StatusUnknownCollection: "unknown collection",
	StatusManifestAhead:     "manifest cannot be applied",
	StatusUnknownScope:      "unknown scope",
	StatusStreamIDInvalid:   "stream id invalid",

	StatusRateLimitedIngress:     "too many bytes received for this user",
	StatusRateLimitedEgress:      "too many bytes sent for this user",
	StatusRateLimitedConnections: "too many connections of this user",
	StatusRateLimitedCommands:    "too many commands of this user",

	StatusBucketTooLarge:        "too much data in the bucket",
	StatusResidentRatioTooLow:   "too little memory for the bucket's data",
	StatusBucketDataTooLarge:    "too much data in the bucket on this node",
	StatusBucketDiskSpaceTooLow: "too little disk space for the bucket",

	StatusXattrInvalid:                  "invalid extended attribute",
	StatusSubdocPathNotFound:            "path not found",
	StatusSubdocPathMismatch:            "path does not fit the document",
	StatusSubdocPathInvalid:             "path invalid",
	StatusSubdocPathTooLong:             "path too long",
	StatusSubdocTooDeep:                 "document too deep",
	StatusSubdocCannotInsert:            "value cannot be inserted",
	StatusSubdocNotJSON:                 "document is not JSON",
	StatusSubdocNumberRange:             "number out of range",
	StatusSubdocDeltaInvalid:            "delta invalid",
	StatusSubdocPathExists:              "path exists",
	StatusSubdocValueTooDeep:            "value too deep",
	StatusSubdocInvalidCombination:      "invalid combination of paths",
	StatusSubdocMultiPathFailure:        "some paths failed",
	StatusSubdocSuccessDeleted:          "success on a deleted document",
	StatusSubdocXattrFlags:              "invalid flags for an extended attribute",
	StatusSubdocUnknownMacro:            "unknown macro",
	StatusSubdocUnknownVirtualXattr:     "unknown virtual attribute",
	StatusSubdocVirtualXattrReadOnly:    "virtual attributes cannot be changed",
	StatusSubdocMultiPathFailureDeleted: "some paths failed on a deleted document",
	StatusSubdocXattrOrder:              "extended attributes must come first",
	StatusSubdocUnknownVirtualMacro:     "unknown virtual macro",
	StatusSubdocNotDeleted:              "only deleted documents can be revived",
	StatusSubdocDeletedBody:             "deleted documents cannot have a body",
	StatusSubdocNotBinary:               "not a binary value",

	StatusDurabilityInvalidLevel:      "no such durability level",
	StatusDurabilityImpossible:        "durability impossible",
	StatusSyncWriteInProgress:         "a durable write is in progress",
	StatusSyncWriteAmbiguous:          "a durable write is ambiguous",
	StatusSyncWriteRecommitInProgress: "a durable write is being committed again",

	StatusRangeScanCancelled: "range scan cancelled",
	StatusRangeScanMore:      "range scan has more",
	StatusRangeScanComplete:  "range scan complete",
	StatusVBUUIDNotEqual:     "another vbucket UUID",
}

// String is the meaning and the number, such as "not my vbucket (0x07)".
func (s Status) String() string {
	if name, ok := statusNames[s]; ok {
		return fmt.Sprintf("%s (%#02x)", name, uint16(s))
	}
	return fmt.Sprintf("status %#02x", uint16(s))
}

// Temporary reports whether a retry of the same request may soon succeed without intervention: the
// node is busy, starting or throttling, or a durable write to the same key is in progress. A full
// disk, missing bucket data and missing privileges are not temporary in this sense.
func (s Status) Temporary() bool {
	switch s {
	case StatusTemporaryFailure, StatusBusy, StatusNoMemory, StatusBucketPaused, StatusNotInitialized, StatusWouldThrottle,
		StatusRateLimitedIngress, StatusRateLimitedEgress, StatusRateLimitedConnections, StatusRateLimitedCommands,
		StatusSyncWriteInProgress, StatusSyncWriteRecommitInProgress:
		return true
	}
	return false
}

// Error returns the same text as String, so that a status can be wrapped as an error.
func (s Status) Error() string { return s.String() }

// SubdocPathFlags belong to one path of a sub-document command.
type SubdocPathFlags byte

const (
	// SubdocCreatePath creates any missing parent objects in the path.
	SubdocCreatePath SubdocPathFlags = 0x01
	// SubdocXattr means that the path leads to an extended attribute, not into the body.
	SubdocXattr SubdocPathFlags = 0x04
	// SubdocExpandMacros expands macros such as "${Mutation.CAS}" in the value.
	SubdocExpandMacros SubdocPathFlags = 0x10
	// SubdocBinary means that the value of an extended attribute is not JSON.
	SubdocBinary SubdocPathFlags = 0x20
)

// SubdocFlags belong to a whole sub-document command.
type SubdocFlags byte

const (
	// SubdocCreate creates the document if it doesn't exist. SubdocAdd fails if it already exists.
	SubdocCreate SubdocFlags = 0x01
	SubdocAdd    SubdocFlags = 0x02
	// SubdocAccessDeleted also finds deleted documents, which may have extended attributes.
	SubdocAccessDeleted SubdocFlags = 0x04
	// SubdocCreateAsDeleted creates the document as a tombstone. SubdocRevive undeletes a document.
	SubdocCreateAsDeleted SubdocFlags = 0x08
	SubdocRevive          SubdocFlags = 0x10
	// SubdocReplica reads from a replica.
	SubdocReplica SubdocFlags = 0x20
)
