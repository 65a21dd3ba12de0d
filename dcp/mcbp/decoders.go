package mcbp

// message is a decoded frame.
type message interface{ Append(b []byte) []byte }

// asDecoder adapts a decoder to a common signature, whether its message has a value or a pointer
// receiver.
func asDecoder[M any, P interface {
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
	OpDCPOpen:              asDecoder(ParseOpen),
	OpDCPAddStream:         asDecoder(ParseAddStream),
	OpDCPCloseStream:       asDecoder(ParseCloseStream),
	OpDCPStreamReq:         asDecoder(ParseStreamRequest),
	OpDCPGetFailoverLog:    asDecoder(ParseFailoverLogRequest),
	OpDCPStreamEnd:         asDecoder(ParseStreamEnd),
	OpDCPSnapshotMarker:    asDecoder(ParseSnapshotMarker),
	OpDCPMutation:          asDecoder(ParseMutation),
	OpDCPDeletion:          asDecoder(ParseDeletion),
	OpDCPExpiration:        asDecoder(ParseDeletion),
	OpDCPSetVBucketState:   asDecoder(ParseSetVBucketState),
	OpDCPNoop:              asDecoder(ParseNoop),
	OpDCPBufferAck:         asDecoder(ParseBufferAck),
	OpDCPControl:           asDecoder(ParseControl),
	OpDCPSystemEvent:       asDecoder(ParseSystemEvent),
	OpDCPPrepare:           asDecoder(ParsePrepare),
	OpDCPSeqnoAcknowledged: asDecoder(ParseSeqnoMessage),
	OpDCPCommit:            asDecoder(ParseCompletion),
	OpDCPAbort:             asDecoder(ParseCompletion),
	OpDCPSeqnoAdvanced:     asDecoder(ParseSeqnoMessage),
	OpDCPOSOSnapshot:       asDecoder(ParseOSOSnapshot),
	OpDCPCacheTransfer:     asDecoder(ParseCacheTransfer),
	OpDCPCacheTransferEnd:  asDecoder(ParseCacheTransferEnd),
	OpGetFailoverLog:       asDecoder(ParseFailoverLogRequest),
}

var answerDecoders = func() map[Opcode]func(Frame) (message, error) {
	all := map[Opcode]func(Frame) (message, error){
		OpDCPAddStream:      asDecoder(ParseAddStreamAnswer),
		OpDCPStreamReq:      asDecoder(ParseStreamRequestAnswer),
		OpDCPGetFailoverLog: asDecoder(ParseFailoverLogAnswer),
		OpGetFailoverLog:    asDecoder(ParseFailoverLogAnswer),
	}
	for op := OpDCPOpen; op <= OpDCPCacheTransferEnd; op++ {
		if _, more := all[op]; !more && op != OpDCPFlush {
			all[op] = asDecoder(ParseStatusAnswer)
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
