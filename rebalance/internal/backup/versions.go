package backup

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file finds the last change of each key in a vbucket.

// keysInMemory is about how many keys of a vbucket are compared at a time.
const keysInMemory = 200_000

// keyHash is long enough to rule out collisions.
type keyHash [16]byte

// finalVersions yields the last change of each key of a vbucket.
//
// The function replay supplies the vbucket's changes, oldest first, and count is their number. It
// is called twice, and must yield the same changes both times. If count exceeds inMemory, the keys
// are partitioned by hash, and the parts are spilled to a temporary file.
func finalVersions(replay func(each func(mcbp.Frame) error) error, count, inMemory int, yield func(mcbp.Frame) error) error {
	last, outdated := make(map[keyHash]int, min(count, inMemory)), make([]byte, count/8+1) // a bit for each change
	note := func(key keyHash, at int) error {
		if before, seen := last[key]; seen {
			outdated[before/8] |= 1 << (before % 8)
		}
		last[key] = at
		return nil
	}
	numbered := func(each func(f mcbp.Frame, at int) error) error {
		at := -1
		return replay(func(f mcbp.Frame) error { at++; return each(f, at) })
	}
	hashed := func(each func(keyHash, int) error) error {
		return numbered(func(f mcbp.Frame, at int) error { sum := sha256.Sum256(f.Key()); return each(keyHash(sum[:]), at) })
	}
	var err error
	if count <= inMemory {
		err = hashed(note)
	} else {
		err = inParts(count/inMemory+1, hashed, func() { clear(last) }, note)
	}
	if err != nil {
		return err
	}
	return numbered(func(f mcbp.Frame, at int) error {
		if outdated[at/8]&(1<<(at%8)) != 0 {
			return nil
		}
		return yield(f)
	})
}

const (
	// recordSize is the size of a record, which consists of a key's hash and the number of its
	// change. All records in a block belong to the same part.
	recordSize = len(keyHash{}) + 8
	blockSize  = 512 * recordSize
)

// inParts yields the changes from all, one part at a time. All changes of a key are in the same
// part, and keep their order. begin is called before each part.
func inParts(parts int, all func(each func(keyHash, int) error) error, begin func(), each func(keyHash, int) error) (err error) {
	file, err := os.CreateTemp("", "shearpin-keys-")
	if err != nil {
		return fmt.Errorf("a large vbucket needs a temporary file; set TMPDIR to a directory with room: %w", err)
	}
	if os.Remove(file.Name()) != nil { // only Unix can delete an open file, which then goes away even if the process is killed
		defer func() { err = errors.Join(err, os.Remove(file.Name())) }()
	}
	defer func() { _ = file.Close() }() // its content is no longer needed
	written := make([][]int64, parts)
	pending := make([][]byte, parts)
	size := int64(0)
	err = all(func(key keyHash, at int) error {
		part := binary.BigEndian.Uint64(key[:]) % uint64(parts)
		block := binary.BigEndian.AppendUint64(append(pending[part], key[:]...), uint64(at))
		pending[part] = block
		if len(block) < blockSize {
			return nil
		}
		written[part] = append(written[part], size)
		pending[part] = block[:0]
		size = size + int64(blockSize)
		_, err := file.Write(block)
		return err
	})
	block := make([]byte, blockSize)
	passOn := func(records []byte) {
		for ; err == nil && len(records) > 0; records = records[recordSize:] {
			err = each(keyHash(records), int(binary.BigEndian.Uint64(records[len(keyHash{}):])))
		}
	}
	for part := range parts {
		begin()
		for _, offset := range written[part] {
			if err == nil {
				_, err = file.ReadAt(block, offset)
			}
			passOn(block)
		}
		passOn(pending[part])
	}
	return err
}
