package mcbp

// message is a decoded frame.
type message interface{ Append(b []byte) []byte }

// decoded adapts a decoder to a common signature, whether its message has a value or a pointer receiver.
func decoded[M any, P interface {
	*M
	message
}](parse func(Frame) (M, error),
) func(Frame) (message, error) {
	return func(f Frame) (message, error) {
		m, err := parse(f)
		return P(&m), err
	}
}

// requestDecoders and answerDecoders decode the frames of each DCP opcode.
var requestDecoders = map[Opcode]func(Frame) (message, error){
	OpDCPOpen:              decoded(ParseOpen),
	OpDCPAddStream:         decoded(ParseAddStream),
	OpDCPCloseStream:       decoded(ParseCloseStream),
	OpDCPStreamReq:         decoded(ParseStreamRequest),
	OpDCPGetFailoverLog:    decoded(ParseFailoverLogRequest),
	OpDCPStreamEnd:         decoded(ParseStreamEnd),
	OpDCPSnapshotMarker:    decoded(ParseSnapshotMarker),
	OpDCPMutation:          decoded(ParseMutation),
	OpDCPDeletion:          decoded(ParseDeletion),
	OpDCPExpiration:        decoded(ParseDeletion),
	OpDCPSetVBucketState:   decoded(ParseSetVBucketState),
	OpDCPNoop:              decoded(ParseNoop),
	OpDCPBufferAck:         decoded(ParseBufferAck),
	OpDCPControl:           decoded(ParseControl),
	OpDCPSystemEvent:       decoded(ParseSystemEvent),
	OpDCPPrepare:           decoded(ParsePrepare),
	OpDCPSeqnoAcknowledged: decoded(ParseSeqnoMessage),
	OpDCPCommit:            decoded(ParseCompletion),
	OpDCPAbort:             decoded(ParseCompletion),
	OpDCPSeqnoAdvanced:     decoded(ParseSeqnoMessage),
	OpDCPOSOSnapshot:       decoded(ParseOSOSnapshot),
	OpDCPCacheTransfer:     decoded(ParseCacheTransfer),
	OpDCPCacheTransferEnd:  decoded(ParseCacheTransferEnd),
	OpGetFailoverLog:       decoded(ParseFailoverLogRequest),
}

var answerDecoders = func() map[Opcode]func(Frame) (message, error) {
	all := map[Opcode]func(Frame) (message, error){
		OpDCPAddStream:      decoded(ParseAddStreamAnswer),
		OpDCPStreamReq:      decoded(ParseStreamRequestAnswer),
		OpDCPGetFailoverLog: decoded(ParseFailoverLogAnswer),
		OpGetFailoverLog:    decoded(ParseFailoverLogAnswer),
	}
	for op := OpDCPOpen; op <= OpDCPCacheTransferEnd; op++ {
		if _, more := all[op]; !more && op != OpDCPFlush {
			all[op] = decoded(ParseStatusAnswer)
		}
	}
	return all
}()

// decode decodes a DCP frame. ok is false if there is no layout for it.
func decode(f Frame) (m message, ok bool, err error) {
	decoders := requestDecoders
	if f.IsResponse() {
		decoders = answerDecoders
	}
	decoder := decoders[f.Opcode()]
	if decoder == nil {
		return nil, false, nil
	}
	m, err = decoder(f)
	return m, true, err
}
