package users

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha1" // older SDKs only know SCRAM-SHA1
	"crypto/sha256"
	"crypto/sha512"
	"errors"
	"hash"
	"slices"
)

// Hashes is a user's entry in an engine's password file. SDKs use PLAIN over TLS and SCRAM without
// it, so every kind is needed.
type Hashes struct {
	Plain  saltedHashes[[]byte]    `json:"hash"`
	SHA512 saltedHashes[scramKeys] `json:"scram-sha-512"`
	SHA256 saltedHashes[scramKeys] `json:"scram-sha-256"`
	SHA1   saltedHashes[scramKeys] `json:"scram-sha-1"`
}

// saltedHashes has one hash for each valid password, the oldest first. The engine demands that they
// share their salt.
type saltedHashes[T any] struct {
	Algorithm  string `json:"algorithm,omitempty"`
	Salt       []byte `json:"salt"`
	Iterations int    `json:"iterations"`
	Hashes     []T    `json:"hashes"`
}

// scramKeys are the two keys that a server stores, as in RFC 5802.
type scramKeys struct {
	Stored []byte `json:"stored_key"`
	Server []byte `json:"server_key"`
}

// iterations is the hash iteration count that Couchbase's own manager uses, and that the engine
// reports for unknown users. The engine repeats these iterations for each login with PLAIN.
const iterations = 15_000

const plainAlgorithm = "pbkdf2-hmac-sha512"

// Seeded returns a password file entry that has its salts, but no password yet. The salts are
// derived from a secret seed, so the same seed and passwords always give the same entry. Each kind
// of hash gets its own salt. Otherwise knowing the hash for PLAIN would be enough to log in with
// SCRAM.
//
// Each SCRAM salt is as long as its digest. SCRAM reveals the salt and the iteration count to
// anybody who sends a user name, and for an unknown user the engine invents a salt of that length.
// Any other length would reveal which users exist.
func Seeded(seed string) (h Hashes) {
	salt := func(kind string, size int) []byte {
		mac := hmac.New(sha512.New, []byte(seed))
		mac.Write([]byte(kind))
		return mac.Sum(nil)[:size]
	}
	h.Plain.Salt = salt("plain", 16)
	h.SHA512.Salt = salt("sha512", sha512.Size)
	h.SHA256.Salt = salt("sha256", sha256.Size)
	h.SHA1.Salt = salt("sha1", sha1.Size)
	h.Plain.Iterations = iterations
	h.SHA512.Iterations = iterations
	h.SHA256.Iterations = iterations
	h.SHA1.Iterations = iterations
	return h
}

// With returns the entry with one more password.
func (h Hashes) With(password string) (Hashes, error) {
	h.Plain.Algorithm = plainAlgorithm
	err := errors.Join(
		h.Plain.add(password, sha512.New, func(_ func() hash.Hash, key []byte) []byte { return key }),
		h.SHA512.add(password, sha512.New, scram), h.SHA256.add(password, sha256.New, scram), h.SHA1.add(password, sha1.New, scram),
	)
	return h, err
}

// newest returns the entry with only its newest password.
func (h Hashes) newest() Hashes {
	return Hashes{h.Plain.newest(), h.SHA512.newest(), h.SHA256.newest(), h.SHA1.newest()}
}

func (h Hashes) accepts(password string) bool {
	key, err := pbkdf2.Key(sha512.New, password, h.Plain.Salt, h.Plain.Iterations, sha512.Size)
	return err == nil && slices.ContainsFunc(h.Plain.Hashes, func(valid []byte) bool { return hmac.Equal(key, valid) })
}

func (h Hashes) count() int { return len(h.Plain.Hashes) }

func (h Hashes) isWellFormed() bool {
	n := h.count()
	return n > 0 && h.Plain.Algorithm == plainAlgorithm && h.Plain.has(n) && h.SHA512.has(n) && h.SHA256.has(n) && h.SHA1.has(n)
}

func (s saltedHashes[T]) has(passwords int) bool {
	return len(s.Hashes) == passwords && len(s.Salt) > 0 && s.Iterations > 0
}

func (s *saltedHashes[T]) add(password string, sum func() hash.Hash, store func(sum func() hash.Hash, key []byte) T) error {
	key, err := pbkdf2.Key(sum, password, s.Salt, s.Iterations, sum().Size())
	s.Hashes = append(slices.Clip(s.Hashes), store(sum, key))
	return err
}

func (s saltedHashes[T]) newest() saltedHashes[T] {
	s.Hashes = s.Hashes[max(0, len(s.Hashes)-1):]
	return s
}

func scram(sum func() hash.Hash, key []byte) scramKeys {
	keyed := func(text string) []byte {
		mac := hmac.New(sum, key)
		mac.Write([]byte(text))
		return mac.Sum(nil)
	}
	stored := sum()
	stored.Write(keyed("Client Key"))
	return scramKeys{stored.Sum(nil), keyed("Server Key")}
}
