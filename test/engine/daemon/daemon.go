// Package daemon runs a real engine's daemon, memcached, on the loopback interface for tests. It does not include the
// daemon; an installed server has one.
package daemon

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha1" //nolint:gosec // one of the hashes by which engines know a password
	"crypto/sha256"
	"crypto/sha512"
	"encoding/json"
	"fmt"
	"hash"
	"net"
	"os"
	"path/filepath"
	"strconv"
)

// Node is a folder in which a daemon can be started repeatedly.
type Node struct {
	Addr string
	// Dir is the working directory.
	Dir string
	// Command is the program and its arguments. Env holds extra environment variables.
	Command, Env []string
	// Ready is a file that exists and is not empty once the daemon listens. Remove it before each start.
	Ready string
}

// Without returns the name of a user that has every privilege a cluster manager needs except the given one, named as
// in the engine's role files.
func Without(privilege string) string { return "@without" + privilege }

// privileges are those that a user can lack.
var privileges = []string{"NodeSupervisor", "SimpleStats", "DcpConsumer", "DcpProducer", "DcpStream"}

// Prepare writes the files that a daemon needs to run on a loopback port, and puts them in dir. The argument etc is the folder that contains
// kv/error_maps, by default etc/couchbase next to the program's folder. The given user has every privilege; all users have the same password.
func Prepare(program, etc, dir string, port int, user, password string) (*Node, error) {
	program, err := filepath.Abs(program)
	if err != nil {
		return nil, err
	}
	if etc == "" {
		etc = filepath.Join(filepath.Dir(filepath.Dir(program)), "etc", "couchbase")
	}
	if _, err := os.Stat(filepath.Join(etc, "kv", "error_maps")); err != nil {
		return nil, fmt.Errorf("the engine's configuration files: %w", err)
	}
	if err := writeFiles(dir, etc, port, user, password); err != nil {
		return nil, err
	}
	return &Node{
		Addr: net.JoinHostPort("127.0.0.1", strconv.Itoa(port)), Dir: dir,
		Command: []string{program, "-C", filepath.Join(dir, "memcached.json")},
		Env:     []string{"CBSASL_PWFILE=" + filepath.Join(dir, "users.json")},
		Ready:   filepath.Join(dir, "ports.json"),
	}, nil
}

// writeFiles writes the daemon's settings, its users and their privileges.
func writeFiles(dir, etc string, port int, user, password string) error {
	root := filepath.Join(dir, "root")
	for _, folder := range []string{filepath.Join(root, "etc"), filepath.Join(dir, "log")} {
		if err := os.MkdirAll(folder, 0o700); err != nil {
			return err
		}
	}
	if err := os.Symlink(etc, filepath.Join(root, "etc", "couchbase")); err != nil {
		return err
	}
	type object = map[string]any
	may := object{user: object{"buckets": object{"*": []string{"all"}}, "privileges": []string{"all"}, "domain": "local"}}
	users := object{"@@version@@": 2}
	account, err := secrets(password)
	if err != nil {
		return err
	}
	users[user] = account
	for _, lacked := range privileges {
		name := Without(lacked)
		users[name] = account
		ofBucket := []string{"Read", "Upsert", "Insert", "Delete"}
		ofNode := []string{"Administrator", "Stats", "SystemSettings", "Unthrottled"}
		for _, p := range privileges {
			switch {
			case p == lacked:
			case p == "NodeSupervisor":
				ofNode = append(ofNode, p)
			default:
				ofBucket = append(ofBucket, p)
			}
		}
		may[name] = object{"buckets": object{"*": ofBucket}, "privileges": ofNode, "domain": "local"}
	}
	settings := object{
		"max_connections": 2000, "system_connections": 1000, "threads": 2,
		"num_reader_threads": 2, "num_writer_threads": 2,
		"num_auxio_threads": 2, "num_nonio_threads": 2,
		"root": root, "stdin_listener": false, "datatype_json": true, "datatype_snappy": true, "xattr_enabled": true, "collections_enabled": true,
		"dedupe_nmvb_maps": false, "external_auth_service": false,
		"sasl_mechanisms": "PLAIN SCRAM-SHA1 SCRAM-SHA256 SCRAM-SHA512",
		"error_maps_dir":  filepath.Join(etc, "kv", "error_maps"), "rbac_file": filepath.Join(dir, "rbac.json"),
		"logger":          object{"unit_test": false, "console": false, "filename": filepath.Join(dir, "log", "memcached.log")},
		"breakpad":        object{"enabled": false, "minidump_dir": dir, "content": "default"},
		"portnumber_file": filepath.Join(dir, "ports.json"),
		"interfaces": []object{
			{"tag": "plain", "host": "127.0.0.1", "port": port, "ipv4": "required", "ipv6": "off", "tls": false, "system": true},
		},
	}
	for name, content := range map[string]object{"memcached.json": settings, "rbac.json": may, "users.json": users} {
		text, err := json.Marshal(content)
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			return err
		}
	}
	return nil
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
			"hashes": []map[string][]byte{{"stored_key": stored.Sum(nil), "server_key": keyed("Server Key")}}, "iterations": iterations, "salt": salt,
		}
	}
	return account, nil
}
