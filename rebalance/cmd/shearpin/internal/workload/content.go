package workload

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"strconv"
)

// MinValueSize is the smallest value size, in bytes, that can identify both the
// document and its version.
const MinValueSize = 16

// versionDigits is how many hexadecimal digits at the start of a value are its version.
const versionDigits = 8

// Content derives all documents from a seed. Values are printable ASCII, so that they can be shown
// and written to text files. It is immutable.
type Content struct {
	seed uint64
	size int
}

// NewContent returns a Content whose values are size bytes long, at least [MinValueSize].
func NewContent(seed uint64, size int) Content {
	if size < MinValueSize {
		panic(fmt.Sprintf("workload: value of %d bytes; at least %d are needed", size, MinValueSize))
	}
	return Content{seed: seed, size: size}
}

// Key is the key of document doc, counted from 0.
func (c Content) Key(doc int) string {
	const digits = 8
	var b [32]byte
	key := append(b[:0], "doc-"...)
	number := strconv.AppendInt(b[len(b)/2:len(b)/2], int64(doc), 10)
	for range digits - len(number) {
		key = append(key, '0')
	}
	return string(append(key, number...))
}

// Value is the value of a version of document doc: the version in hexadecimal, then digits derived
// from seed, document and version. It is deterministic, and values of different documents or
// versions differ.
func (c Content) Value(doc int, version uint32) []byte {
	draw := rand.NewPCG(c.seed, streamOf(doc, version))
	b := make([]byte, 0, c.size+versionDigits*2)
	b = hex.AppendEncode(b, binary.BigEndian.AppendUint32(nil, version))
	var word [8]byte
	for len(b) < c.size {
		binary.LittleEndian.PutUint64(word[:], draw.Uint64())
		b = hex.AppendEncode(b, word[:])
	}
	return b[:c.size]
}

// streamOf is the FNV-1a hash of "doc/version".
func streamOf(doc int, version uint32) uint64 {
	var b [32]byte
	text := append(strconv.AppendInt(b[:0], int64(doc), 10), '/')
	hash := uint64(14695981039346656037)
	for _, char := range strconv.AppendUint(text, uint64(version), 10) {
		hash = (hash ^ uint64(char)) * 1099511628211
	}
	return hash
}

// Version returns the version of document doc that value represents. It returns false if the
// workload never wrote that value.
func (c Content) Version(doc int, value []byte) (uint32, bool) {
	if len(value) < versionDigits {
		return 0, false
	}
	version, err := strconv.ParseUint(string(value[:versionDigits]), 16, 32)
	if err != nil || !bytes.Equal(value, c.Value(doc, uint32(version))) {
		return 0, false
	}
	return uint32(version), true
}
