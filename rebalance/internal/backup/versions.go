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

// keysInMemory is the approximate number of keys to hold in memory at once. Larger sets of keys are
// processed in parts.
const keysInMemory = 200_000

// keyHash is long enough to rule out collisions.
type keyHash [16]byte

// trustedChanges is the highest number of changes for which memory is reserved on the word of an
// index. A higher number is first verified, at the cost of reading the files once more.
const trustedChanges = 1 << 26

// finalVersions yields the last change of each key in a vbucket.
//
// The first argument must produce the vbucket's changes, oldest first. It is called several times,
// and must produce the same changes each time, or fail if their number isn't count. The argument
// inMemory is how many keys may be held in memory. If there are more changes than that, the keys
// are partitioned by hash, and spilled to a temporary file.
func finalVersions(replay func(each func(mcbp.Frame) error) error, count, inMemory int, yield func(mcbp.Frame) error) error {
	if count < 0 || count > trustedChanges {
		if err := replay(func(mcbp.Frame) error { return nil }); err != nil {
			return err
		}
	}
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
	// recordSize and blockSize describe the temporary file of [inParts]. A record is the hash of a
	// key, followed by a number, such as the change's position in the input. Records are written in
	// blocks, each of which belongs to a single partition.
	recordSize = len(keyHash{}) + 8
	blockSize  = 512 * recordSize
)

// inParts splits a sequence of changes into partitions by the hash of their keys, and replays it
// one partition at a time. All changes of a key are thus in the same partition, in their original
// order.
//
// The three functions are, in order: the source of the changes, a callback that runs before each
// partition, and a callback for each change.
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
