package disk

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
)

// Stored records are verified when they are read: each value starts with the version of its layout
// and a checksum of the rest.
const (
	recordVersion = 1
	// recordWithCollections replaces recordVersion in the header of a vbucket that has collections
	// besides the default one. The layout is the same.
	recordWithCollections = 2
	// Prefix is the number of bytes that [Seal] fills in.
	Prefix = 1 + crc32.Size
)

// Errors in a [CorruptError].
var (
	ErrShort    = errors.New("record too short")
	ErrVersion  = errors.New("unknown record version")
	ErrChecksum = errors.New("wrong record checksum")
	ErrContent  = errors.New("inconsistent record")
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Seal fills in the first [Prefix] bytes of a record. The checksum covers the key, so that the
// record is not accepted under a different key.
func Seal(key string, b []byte) []byte {
	b[0] = recordVersion
	binary.BigEndian.PutUint32(b[1:], checksum(key, b[Prefix:]))
	return b
}

func checksum(key string, content []byte) uint32 {
	return crc32.Update(crc32.Checksum([]byte(key), castagnoli), castagnoli, content)
}

// Unseal verifies a record and returns its content.
func Unseal(key string, b []byte) ([]byte, error) {
	switch {
	case len(b) < Prefix:
		return nil, ErrShort
	case b[0] != recordVersion && b[0] != recordWithCollections:
		return nil, fmt.Errorf("%w: %d", ErrVersion, b[0])
	case binary.BigEndian.Uint32(b[1:]) != checksum(key, b[Prefix:]):
		return nil, ErrChecksum
	}
	return b[Prefix:], nil
}

// encodeJSON encodes a small value as a JSON record with a checksum.
func encodeJSON(key string, v any) ([]byte, error) {
	content, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return Seal(key, append(make([]byte, Prefix), content...)), nil
}

func decodeJSON(key string, record []byte, v any) error {
	content, err := Unseal(key, record)
	if err != nil {
		return err
	}
	return json.Unmarshal(content, v)
}
