package disk

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"iter"
	"path/filepath"
	"strings"
)

// A snapshot is one vbucket in a file of its own, which other nodes can download. After
// snapshotMagic come pairs of a key and a record, each preceded by its length as a uvarint. The
// first pair is the vbucket's header, with an empty key.
const snapshotMagic = "shearpin vbucket 1\n"

const snapshotsFolder = "snapshots"

// Snapshots returns the folder for the snapshots of a bucket, which may not exist yet.
func (d *Dir) Snapshots(bucket string) string {
	// a bucket may be called ".."
	return filepath.Join(d.dir, snapshotsFolder, strings.TrimSuffix(filepath.Base(d.Path(bucket)), bucketSuffix)+".d")
}

// WriteSnapshot writes a vbucket's header and items.
func WriteSnapshot(to io.Writer, h Header, items iter.Seq[Item]) error {
	header, err := encodeJSON("", h)
	if err != nil {
		return err
	}
	w := bufio.NewWriter(to) // it keeps the first error for Flush
	_, _ = w.WriteString(snapshotMagic)
	write := func(key string, record []byte) {
		for _, part := range [][]byte{[]byte(key), record} {
			_, _ = w.Write(binary.AppendUvarint(w.AvailableBuffer(), uint64(len(part))))
			_, _ = w.Write(part)
		}
	}
	write("", header)
	for item := range items {
		write(item.Key, item.Record)
	}
	return w.Flush()
}

// ReadSnapshot decodes the output of [WriteSnapshot]. The records passed to item are
// subslices of content.
func ReadSnapshot(content []byte, h Header, item func(key string, record []byte) error) error {
	rest, ours := bytes.CutPrefix(content, []byte(snapshotMagic))
	if !ours {
		return fmt.Errorf("not a snapshot of this program: %w", ErrVersion)
	}
	for first := true; first || len(rest) > 0; first = false {
		var parts [2][]byte
		for i := range parts {
			size, n := binary.Uvarint(rest)
			if n <= 0 || size > uint64(len(rest)-n) {
				return ErrShort
			}
			parts[i], rest = rest[n:n+int(size)], rest[n+int(size):]
		}
		var err error
		if !first {
			err = item(string(parts[0]), parts[1])
		} else if err = decodeJSON("", parts[1], h); err == nil && !h.Valid() {
			err = ErrContent
		}
		if err != nil {
			return err
		}
	}
	return nil
}
