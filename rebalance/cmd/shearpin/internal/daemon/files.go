package daemon

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/remote/admission"
	"github.com/shearpin/shearpin/rebalance/internal/users"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// The files in the daemon's folder.
const (
	settingsFile   = "memcached.json"
	passwordsFile  = "passwords.json"
	privilegesFile = "rbac.json"
	keeperFile     = "keeper.password"
	launchFile     = "launch.json"
	usersFile      = hoststat.UsersFile
	filesLock      = "files.lock"
)

// keeperUser is the account with which the agent logs in on the local port. Its password never
// changes, so that no mistake in the configuration can lock the agent out.
const keeperUser = "@shearpin-keeper"

type object = map[string]any

// write writes the daemon's settings, passwords and privileges to their files. It is called by
// "shearpin engine" as well as by the agent. If the agent has received application users from a
// manager, it passes them in, and write also saves them in usersFile. Otherwise that argument is
// nil.
func (c *Config) write(ctx context.Context, received []byte, hashed hashCache) error {
	writing, err := lock(c.path(filesLock), true)
	if err != nil {
		return err
	}
	defer unlock(writing)
	keeperPassword, err := c.keeperPassword()
	if err != nil {
		return err
	}
	settings, err := c.settings(ctx, keeperPassword)
	if err != nil {
		return err
	}
	if received != nil {
		if err := replace(c.path(usersFile), received); err != nil {
			return err
		}
	}
	all, err := c.readUsers()
	if err != nil {
		return err
	}
	all.Hashes["@@version@@"] = 2
	for user, passwords := range map[string][]string{c.User: c.Passwords, keeperUser: {keeperPassword}} {
		if all.Hashes[user], err = hashed.of(user, keeperPassword+user, passwords); err != nil {
			return err
		}
	}
	if err := c.writeJSON(settingsFile, settings); err != nil {
		return err
	}
	if err := c.writeJSON(passwordsFile, all.Hashes); err != nil {
		return err
	}
	return c.writePrivileges(all.Privileges, c.readGate())
}

// hashCache has the latest password hashes of Shearpin's own users, by name. Hashing is slow on
// purpose, and these passwords seldom change when the applications' users do.
type hashCache map[string]cachedHashes

type cachedHashes struct {
	// input is a digest of the seed and the passwords.
	input  [sha256.Size]byte
	hashes users.Hashes
}

// of returns a user's entry for passwordsFile. The seed is as in [users.Seeded].
func (c hashCache) of(user, seed string, passwords []string) (hashes users.Hashes, err error) {
	input := sha256.Sum256(fmt.Appendf(nil, "%q %q", seed, passwords))
	if c[user].input == input {
		return c[user].hashes, nil
	}
	hashes = users.Seeded(seed)
	for _, password := range passwords {
		if hashes, err = hashes.With(password); err != nil {
			return hashes, err
		}
	}
	c[user] = cachedHashes{input, hashes}
	return hashes, nil
}

// keeperEntry is the entry of keeperUser in privilegesFile.
type keeperEntry struct {
	users.Privileges
	Gate gate `json:"gate,omitzero"`
}

// writePrivileges writes privilegesFile, given the privileges of the applications' users. It takes
// away their access to the buckets that the [gate] has closed, and adds entries for Shearpin's own
// users. It makes these edits in the caller's map.
//
// The caller must hold the lock on filesLock.
func (c *Config) writePrivileges(entries object, g gate) error {
	for _, entry := range entries {
		admission.Restrict(entry, g.Closed, g.Open)
	}
	entries[c.User] = users.Privileges{Domain: "local", Node: []string{"all"}, Buckets: g.managersBuckets()}
	keeper := users.Privileges{
		Domain: "local", Node: []string{"NodeSupervisor", "Stats"}, Buckets: map[string][]string{"*": {"SimpleStats"}},
	}
	entries[keeperUser] = keeperEntry{keeper, g}
	text, err := json.MarshalIndent(entries, "", "  ")
	if err != nil {
		return err
	}
	return replaceWithSpare(c.path(privilegesFile), text)
}

func (c *Config) writeJSON(name string, content object) error {
	text, err := json.MarshalIndent(content, "", "  ")
	if err != nil {
		return err
	}
	return replace(c.path(name), text)
}

// accounts is the content of usersFile: the users of applications, as last received.
type accounts struct {
	Hashes     object `json:"hashes"`
	Privileges object `json:"privileges"`
}

func (c *Config) readUsers() (accounts, error) {
	all := accounts{object{}, object{}}
	text, err := os.ReadFile(c.path(usersFile))
	if err == nil {
		err = json.Unmarshal(text, &all)
	}
	if (err != nil && !errors.Is(err, fs.ErrNotExist)) || all.Hashes == nil || all.Privileges == nil {
		return all, fmt.Errorf("%s cannot be read. Delete it, and the manager will send the users again: %w",
			c.path(usersFile), cmp.Or(err, fs.ErrInvalid))
	}
	return all, nil
}

// keeperPassword returns the password of keeperUser, and generates it on first use. The caller
// holds the lock.
func (c *Config) keeperPassword() (string, error) {
	text, err := os.ReadFile(c.path(keeperFile))
	if errors.Is(err, fs.ErrNotExist) || (err == nil && len(text) == 0) {
		text = []byte(rand.Text())
		err = replace(c.path(keeperFile), text)
	}
	return string(text), err
}

// replace atomically writes a file that only its owner can read. The caller holds the lock.
func replace(path string, text []byte) error {
	// These files are written whenever the engine starts. Skip needless writes, so that the engine
	// can start and serve reads even if its disk is full.
	if before, err := os.ReadFile(path); err == nil && bytes.Equal(before, text) {
		return nil
	}
	return atomicfile.Replace(path, text, 0o600)
}

// deleteOldLogs keeps the total size of the daemon's logs within its logger.max_aggregated_size
// setting, by deleting the oldest files. This is needed for version 7.6 of the engine; version 8.0
// deletes old logs itself.
func (c *Config) deleteOldLogs() error {
	var settings struct {
		Logger struct {
			Limit int64 `json:"max_aggregated_size"`
		} `json:"logger"`
	}
	settings.Logger.Limit = 200 << 20
	if err := json.Unmarshal(c.Settings, &settings); c.Settings != nil && err != nil {
		return err
	}
	files, err := os.ReadDir(c.path("log"))
	files = slices.DeleteFunc(files, func(f fs.DirEntry) bool { return !strings.HasPrefix(f.Name(), "memcached.log.") })
	slices.Reverse(files) // newest first: the numbers in the names have a fixed width
	var total int64
	for i, file := range files {
		info, failure := file.Info()
		if failure == nil {
			total += info.Size()
			if i > 0 && total > settings.Logger.Limit {
				failure = os.Remove(c.path("log/" + file.Name()))
			}
		}
		if !errors.Is(failure, fs.ErrNotExist) { // an 8.0 engine may have deleted the file already
			err = errors.Join(err, failure)
		}
	}
	return err
}
