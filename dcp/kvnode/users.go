package kvnode

import (
	"crypto/pbkdf2"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/xdg-go/scram"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// The requests that make an engine read its password file and its RBAC file again.
const (
	opRefreshPasswords mcbp.Opcode = 0xf1
	opRefreshRBAC      mcbp.Opcode = 0xf7
)

// SetUsers replaces all users except [Options].User. The arguments are the contents of a password
// file and an RBAC file, as in [Options].PasswordFile and RBACFile. The users survive a restart,
// unless the options name such files.
func (n *Node) SetUsers(passwords, privileges []byte) error {
	if n.opts.open() {
		return errors.New("kvnode: a node without an account requires no login, so it can have no users")
	}
	if err := n.setPrivileges(privileges); err != nil {
		return err
	}
	return n.setPasswords(passwords)
}

// readUsers reads both files, if the node has them.
func (n *Node) readUsers() error {
	return errors.Join(load(n.opts.RBACFile, n.setPrivileges), load(n.opts.PasswordFile, n.setPasswords))
}

func load(path string, set func([]byte) error) error {
	if path == "" {
		return nil
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return set(text)
}

// refresh answers the requests to reload the password file and the RBAC file. An invalid file
// changes nothing.
func (c *conn) refresh(f mcbp.Frame) *mcbp.Packet {
	path, set := c.node.opts.PasswordFile, c.node.setPasswords
	if f.Opcode() == opRefreshRBAC {
		path, set = c.node.opts.RBACFile, c.node.setPrivileges
	}
	if err := load(path, set); err != nil {
		c.node.log.Error("users_not_read", "file", path, "err", err)
		return c.answer(f, mcbp.StatusInternalError)
	}
	return c.answer(f, mcbp.StatusSuccess)
}

// hashes is a user's entry in the password file.
type hashes struct {
	Plain struct {
		Algorithm  string   `json:"algorithm"`
		Salt       []byte   `json:"salt"`
		Iterations int      `json:"iterations"`
		Hashes     [][]byte `json:"hashes"`
	} `json:"hash"`
	SHA512 scramHashes `json:"scram-sha-512"`
	SHA256 scramHashes `json:"scram-sha-256"`
	SHA1   scramHashes `json:"scram-sha-1"`
}

type scramHashes struct {
	Salt       []byte `json:"salt"`
	Iterations int    `json:"iterations"`
	Hashes     []struct {
		Stored []byte `json:"stored_key"`
		Server []byte `json:"server_key"`
	} `json:"hashes"`
}

func (n *Node) setPasswords(text []byte) error {
	var entries map[string]json.RawMessage
	if err := json.Unmarshal(text, &entries); err != nil {
		return fmt.Errorf("kvnode: passwords: %w", err)
	}
	delete(entries, "@@version@@")
	all := map[string]*hashes{}
	for user, entry := range entries {
		all[user] = new(hashes)
		if err := json.Unmarshal(entry, all[user]); err != nil {
			return fmt.Errorf("kvnode: passwords of %q: %w", user, err)
		}
		if plain := all[user].Plain; len(plain.Hashes) > 0 && plain.Algorithm != "pbkdf2-hmac-sha512" {
			return fmt.Errorf("kvnode: passwords of %q: unsupported algorithm %q", user, plain.Algorithm)
		}
	}
	delete(all, n.opts.User)
	delete(all, "")
	n.hashes.Store(&all)
	return nil
}

// hashesOf returns the password hashes of user. It returns nil if the user is unknown, or is the
// node's own account, [Options].User.
func (n *Node) hashesOf(user string) *hashes {
	if all := n.hashes.Load(); all != nil {
		return (*all)[user]
	}
	return nil
}

func (h *hashes) accepts(password []byte) bool {
	key, err := pbkdf2.Key(sha512.New, string(password), h.Plain.Salt, h.Plain.Iterations, sha512.Size)
	return err == nil && slices.ContainsFunc(h.Plain.Hashes, func(valid []byte) bool { return subtle.ConstantTimeCompare(key, valid) == 1 })
}

// scram returns the SCRAM keys for mechanism, one set for each of the user's passwords.
func (h *hashes) scram(mechanism string) (all []scram.StoredCredentials) {
	kind := map[string]scramHashes{"SCRAM-SHA512": h.SHA512, "SCRAM-SHA256": h.SHA256, "SCRAM-SHA1": h.SHA1}[mechanism]
	for _, keys := range kind.Hashes {
		factors := scram.KeyFactors{Salt: string(kind.Salt), Iters: kind.Iterations}
		all = append(all, scram.StoredCredentials{KeyFactors: factors, StoredKey: keys.Stored, ServerKey: keys.Server})
	}
	return all
}

// rights is a user's entry in the RBAC file. Only privileges on whole buckets are supported.
type rights struct {
	Node    []string            `json:"privileges"`
	Buckets map[string][]string `json:"buckets"`
}

func (n *Node) setPrivileges(text []byte) error {
	var all map[string]rights
	if err := json.Unmarshal(text, &all); err != nil {
		return fmt.Errorf("kvnode: privileges: %w", err)
	}
	n.rights.Store(&all)
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns { // a stream sends documents without further requests
		if s := c.streamer.Load(); s != nil && !grants(all[s.user].in(s.bucket), s.privilege) {
			c.close()
		}
	}
	return nil
}

// streamer records the user, bucket and privilege with which a DCP connection was opened.
type streamer struct{ user, bucket, privilege string }

func grants(granted []string, privilege string) bool {
	return privilege == "" || slices.Contains(granted, privilege) || slices.Contains(granted, "all")
}

// rights returns the current rights of the connection's user, so that a change applies from the
// next request on.
func (c *conn) rights() rights {
	if all := c.node.rights.Load(); all != nil {
		return (*all)[c.user]
	}
	return rights{}
}

// in returns the user's privileges in bucket. An entry for that bucket overrides the
// entry for all buckets.
func (r rights) in(bucket string) []string {
	if own, has := r.Buckets[bucket]; has {
		return own
	}
	return r.Buckets["*"]
}

func (c *conn) maySelect(bucket string) bool { return c.user == "" || len(c.rights().in(bucket)) > 0 }

// missingPrivilege returns a privilege that the connection's user needs for a request and does not
// have, or "".
func (c *conn) missingPrivilege(f mcbp.Frame) string {
	r, b := c.rights(), c.bucket.Load()
	has := func(privilege string) bool {
		granted := r.Node
		if !strings.HasSuffix(privilege, "Management") &&
			!slices.Contains([]string{"NodeSupervisor", "Administrator", "Stats"}, privilege) {
			if b == nil {
				return true // the request fails because it has no bucket
			}
			granted = r.in(b.name)
		}
		return grants(granted, privilege)
	}
	first, second := documentPrivileges(nonQuietOpcode(f.Opcode()))
	if first == "Insert" && has("Upsert") {
		return ""
	}
	for _, needed := range [...]string{first, second, c.node.opts.Version.privilegeFor(f)} {
		if !has(needed) {
			return needed
		}
	}
	if f.Opcode() == mcbp.OpDCPOpen && b != nil && c.end() == nil {
		c.streamer.Store(&streamer{c.user, b.name, c.node.opts.Version.privilegeFor(f)})
	}
	return ""
}

// documentPrivileges returns the privileges that real engines require for op. Most commands need
// only one, and the other result is then empty. Both results are empty if op is not a command on
// documents.
func documentPrivileges(op mcbp.Opcode) (first, second string) {
	switch op {
	case mcbp.OpGet, mcbp.OpGetK, mcbp.OpGetReplica, mcbp.OpGetMeta,
		mcbp.OpGetLocked, mcbp.OpUnlockKey, mcbp.OpGetRandomKey, mcbp.OpGetFailoverLog,
		mcbp.OpObserveSeqno, mcbp.OpSubdocGet, mcbp.OpSubdocExists, mcbp.OpSubdocGetCount, mcbp.OpSubdocMultiLookup:
		return "Read", ""
	case mcbp.OpIncrement, mcbp.OpDecrement, mcbp.OpGetAndTouch, mcbp.OpSubdocCounter:
		return "Read", "Upsert"
	case mcbp.OpSet, mcbp.OpReplace, mcbp.OpAppend, mcbp.OpPrepend, mcbp.OpTouch:
		return "Upsert", ""
	case mcbp.OpAdd:
		return "Insert", ""
	case opSetWithMeta, opAddWithMeta, opDelWithMeta:
		return "MetaWrite", ""
	case mcbp.OpDelete:
		return "Delete", ""
	case mcbp.OpRangeScanCreate, mcbp.OpRangeScanContinue, mcbp.OpRangeScanCancel:
		return "RangeScan", ""
	}
	if changesParts(op) {
		return "Upsert", ""
	}
	return "", ""
}

// connectionsGroup is a stat group that can be requested without selecting a bucket.
const connectionsGroup = "connections"

// statConnections describes the connections of the users in the node's files, by their user only.
func (c *conn) statConnections(f mcbp.Frame) *mcbp.Packet {
	c.node.mu.Lock()
	all := slices.Collect(maps.Keys(c.node.conns))
	c.node.mu.Unlock()
	for i, other := range all {
		if user := other.loggedIn.Load(); user != nil && *user != "" {
			c.stats(f).add(strconv.Itoa(i), fmt.Sprintf(`{"user":{"domain":"local","name":%q}}`, "<ud>"+*user+"</ud>"))
		}
	}
	return c.answer(f, mcbp.StatusSuccess)
}
