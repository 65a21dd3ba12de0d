package daemon

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha1" // one of the hashes by which engines know a password
	"crypto/sha256"
	"crypto/sha512"
	"hash"
	"path/filepath"
)

// Privileges are a user's privileges on the node and on every bucket, named as in the
// engine's role files.
type Privileges struct{ Node, Buckets []string }

// AddUsers gives the engine more users from its next start on, in the file in which an agent keeps
// those of applications. It is for tests that need privileges which no role has. Call it once.
func (n *Node) AddUsers(password string, users map[string]Privileges) error {
	account, err := secrets(password)
	if err != nil {
		return err
	}
	hashes, privileges := object{}, object{}
	for name, may := range users {
		hashes[name] = account
		privileges[name] = object{"buckets": object{"*": may.Buckets}, "privileges": may.Node, "domain": "local"}
	}
	return writeJSON(filepath.Join(n.Dir, "users.json"), object{"hashes": hashes, "privileges": privileges})
}

// secrets returns the password in every form in which an engine may look for it.
func secrets(password string) (map[string]any, error) {
	salt := make([]byte, 16)
	if _, err := rand.Read(salt); err != nil {
		return nil, err
	}
	plain := hmac.New(sha1.New, salt)
	plain.Write([]byte(password))
	account := map[string]any{"hash": map[string]any{"algorithm": "SHA-1", "hashes": [][]byte{plain.Sum(nil)}, "salt": salt}}
	for name, sum := range map[string]func() hash.Hash{"scram-sha-1": sha1.New, "scram-sha-256": sha256.New, "scram-sha-512": sha512.New} {
		const iterations = 4096
		salted, err := pbkdf2.Key(sum, password, salt, iterations, sum().Size())
		if err != nil {
			return nil, err
		}
		keyed := func(text string) []byte {
			h := hmac.New(sum, salted)
			h.Write([]byte(text))
			return h.Sum(nil)
		}
		stored := sum()
		stored.Write(keyed("Client Key"))
		account[name] = map[string]any{
			"hashes":     []map[string][]byte{{"stored_key": stored.Sum(nil), "server_key": keyed("Server Key")}},
			"iterations": iterations, "salt": salt,
		}
	}
	return account, nil
}
