package verify

import "iter"

// FindSkipped calls found with each seqno up to end that keys has and docs lacks. Both are streams
// of the same copy, but the engine reads no values for keys, and so has no reason to leave any out.
//
// docs is started first, so that a version which is replaced meanwhile is only missing from keys.
// Both are read to their ends, which releases them on an agent.
func FindSkipped(docs, keys iter.Seq2[Document, error], end uint64, found func(seqno uint64)) error {
	next, stop := iter.Pull2(docs)
	defer stop()
	doc, err, more := next()
	for key, keyErr := range keys {
		if keyErr != nil {
			return keyErr
		}
		for err == nil && more && doc.Seqno < key.Seqno {
			doc, err, more = next()
		}
		if err == nil && key.Seqno <= end && key.Seqno != doc.Seqno {
			found(key.Seqno)
		}
	}
	for err == nil && more {
		_, err, more = next()
	}
	return err
}
