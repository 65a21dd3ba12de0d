package verify

import "iter"

// Skips reports whether docs lacks any change up to the seqno end that keys has. Both are streams
// of the same copy, but the engine reads no values for keys, and so has no reason to leave any out.
//
// docs is started first, so that a version which is replaced meanwhile is only missing from keys.
// Both are read to their ends, which releases them on an agent.
func Skips(docs, keys Documents, end uint64) (skips bool, err error) {
	next, stop := iter.Pull2(docs.All)
	defer stop()
	doc, err, more := next()
	for key, keyErr := range keys.All {
		if keyErr != nil {
			return false, keyErr
		}
		for err == nil && more && doc.Seqno < key.Seqno {
			doc, err, more = next()
		}
		skips = skips || (key.Seqno <= end && key.Seqno != doc.Seqno)
	}
	for err == nil && more {
		_, err, more = next()
	}
	return skips && err == nil, err
}
