package verify

import "iter"

// CheckKeys finds the documents that an engine has left out of a copy's stream, because it couldn't
// read them. The argument docs is that stream, and the argument keys is a stream of only the keys
// of the same copy.
//
// As with [Compare], the caller checks twice, and passes the first result in the argument earlier,
// which is nil the first time. The second call only returns the documents that were missing both
// times.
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

// Keys reduces each entry of a stream of keys to its key, its seqno, and whether it is a deletion.
// The other metadata can't be compared, because entries that the engine reads from disk lack it.
func (d Documents) Keys() Documents {
	return Documents{End: d.End, All: func(yield func(Document, error) bool) {
		for doc, err := range d.All {
			if !yield(Document{Key: doc.Key, Deleted: doc.Deleted, Seqno: doc.Seqno}, err) {
				return
			}
		}
	}}
}

// MatchKeys finds the documents that an engine has silently left out of a stream. It compares two
// streams of the same copy: a normal one, and one that has only keys. The second is complete even
// if values are damaged, because the engine reads no values for it.
//
// The callback is called for every entry of the keys-only stream. Its isSkipped argument is true if
// the normal stream lacks that entry. Entries beyond the end seqno are never reported as skipped.
func MatchKeys(docs, keys iter.Seq2[Document, error], end uint64, each func(key Document, isSkipped bool)) error {
	// Start the normal stream first. Otherwise, a document that was overwritten between the two
	// starts would have its old version only in the keys-only stream, and would wrongly be reported
	// as missing from the normal one.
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
