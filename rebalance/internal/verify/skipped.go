package verify

import "iter"

// CheckKeys finds the documents that an engine has left out of a copy's stream. keys is as in
// [MatchKeys], and earlier as in [Compare]: only what two readings agree on is real.
func CheckKeys(docs, keys Documents, earlier *Result) (Result, error) {
	found, read := newTally(earlier), 0
	err := MatchKeys(docs.All, keys.All, docs.End, func(key Document, isSkipped bool) {
		read++
		found.take(key.Key)
		if isSkipped {
			found.add(mark{seqno: key.Seqno}, Difference{Active: key})
		}
	})
	return found.result(read), err
}

// Keys reduces a stream of keys to what every such stream has: those from disk lack the metadata.
func (d Documents) Keys() Documents {
	return Documents{End: d.End, All: func(yield func(Document, error) bool) {
		for doc, err := range d.All {
			if !yield(Document{Key: doc.Key, Deleted: doc.Deleted, Seqno: doc.Seqno}, err) {
				return
			}
		}
	}}
}

// MatchKeys calls each for every entry of keys, and says whether docs lacks it although its seqno
// is at most end. Both are streams of the same copy, but the engine reads no values for keys, and
// so has no reason to leave any out.
//
// docs is started first, so that a version which is replaced meanwhile is rarely missing from docs
// alone.
func MatchKeys(docs, keys iter.Seq2[Document, error], end uint64, each func(key Document, isSkipped bool)) error {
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
		if err != nil {
			return err
		}
		each(key, key.Seqno <= end && key.Seqno != doc.Seqno)
	}
	for err == nil && more {
		_, err, more = next()
	}
	return err
}
