package folder

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Each machine stores an encrypted copy of the operator's folder, along with the history of
// changes. An operator whose own folder is outdated can update it from that copy.
//
// The encryption key is derived from the CA's private key and the engines' password. So the
// machines themselves can't decrypt the copy, as they don't have the CA's key. Neither can an
// operator who only has an old CA key or an old password.

// outdated is the subdirectory of [layout.Private] in which [Update] saves the files that it
// replaces. They may contain edits or keys that exist nowhere else.
const outdated = "outdated"

// sealFormat is the header of an encrypted copy, and identifies its format.
const sealFormat = "Shearpin folder 1\n"

func (t tree) cipher() (cipher.AEAD, error) {
	var parts [][]byte
	for _, name := range []string{"ca.key", layout.NextCAs + "/ca.key", "password", layout.NextSecrets + "/password"} {
		parts = append(parts, bytes.TrimSpace(t[layout.Private+"/"+name].content))
	}
	if len(parts[0])+len(parts[1]) == 0 {
		return nil, errors.New("the folder lacks the key of its CA")
	}
	key, err := hkdf.Key(sha256.New, bytes.Join(parts, []byte{0}), nil, sealFormat, 32)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// Seal returns the encrypted copy of a folder.
func Seal(dir string) ([]byte, error) {
	t, err := readTree(dir)
	if err != nil {
		return nil, err
	}
	delete(t, layout.Private+"/"+sshUser)
	packed, packErr := t.pack()
	aead, err := t.cipher()
	if err = errors.Join(packErr, err); err != nil {
		return nil, err
	}
	return aead.Seal([]byte(sealFormat), nil, packed, nil), nil
}

// A record holds one machine's [layout.History], and its encrypted copy of the operator's files.
type record struct {
	host   string
	lines  layout.Changes
	sealed []byte
}

func (r record) String() string {
	_, change, _ := strings.Cut(r.lines.Last(), " ")
	return r.host + ": " + printable.Line(change)
}

func readRecords(c *layout.Cluster, fetched string) (records []record, err error) {
	for _, h := range c.Hosts {
		packed, err := os.ReadFile(filepath.Join(fetched, h.Name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		t, unpackErr := unpack(packed)
		if err = errors.Join(err, unpackErr); err != nil {
			return nil, fmt.Errorf("the record of %s: %w", h.Name, err)
		}
		if lines := layout.ParseHistory(t[layout.History].content); len(lines) > 0 {
			records = append(records, record{h.Name, lines, t["folder"].content})
		}
	}
	if len(records) == 0 {
		return nil, errors.New("no machine that answers has recorded a change: get a copy of the folder from whoever made the last one")
	}
	return records, nil
}

// Update brings an outdated operator's folder up to date, using the encrypted copies of the folder
// that the machines store. The caller must already have downloaded each machine's copy and history
// of changes into the fetched directory.
//
// Update uses the copy from the machine with the newest history. If the machines' histories have
// diverged, the from parameter must name the machine to use.
//
// It returns a description of the last change in that machine's history, or "" if the folder was
// already up to date.
func Update(c *layout.Cluster, dir, fetched, from string) (change string, err error) {
	records, err := readRecords(c, fetched)
	if err != nil {
		return "", err
	}
	old, err := readTree(dir)
	if err != nil {
		return "", err
	}
	own := layout.ParseHistory(old[layout.Private+"/"+layout.History].content)
	hasAll := func(h layout.Changes) bool {
		return !slices.ContainsFunc(records, func(r record) bool { return !h.DescendsFrom(r.lines) })
	}
	newest := slices.IndexFunc(records, func(r record) bool { return r.host == from || (from == "" && hasAll(r.lines)) })
	switch {
	case hasAll(own):
		return "", nil
	case newest < 0 && from != "":
		return "", fmt.Errorf("%q is not a machine that answers and has recorded a change", from)
	case newest < 0:
		return "", fmt.Errorf("the machines disagree about the last change; choose one with --from NAME:\n  %s",
			strings.Join(layout.Texts(records, record.String), "\n  "))
	}
	fresh, err := records[newest].open(old)
	if err != nil {
		return "", err
	}
	// Merge every machine's [layout.History] into that of the chosen copy, because a machine
	// refuses changes from an operator who lacks its latest entry. Put the extra entries first,
	// since the last one says whether a change is unfinished.
	lines := layout.ParseHistory(fresh[layout.Private+"/"+layout.History].content)
	for _, r := range records {
		lines = append(slices.DeleteFunc(slices.Clone(r.lines), func(line string) bool { return slices.Contains(lines, line) }), lines...)
	}
	fresh[layout.Private+"/"+layout.History] = entry{mode: 0o600, content: []byte(strings.Join(lines, "\n") + "\n")}
	delete(old, layout.Private+"/"+sshUser)
	if err := errors.Join(keepEdits(dir, old, fresh), os.RemoveAll(filepath.Join(dir, layout.Private, undo))); err != nil {
		return "", err
	}
	return records[newest].String(), fresh.replace(dir, old)
}

func (r record) open(with tree) (tree, error) {
	aead, err := with.cipher()
	if err != nil {
		return nil, err
	}
	const getCopy = "get a new copy of the folder from whoever made the last change, as recorded on %s"
	sealed, known := bytes.CutPrefix(r.sealed, []byte(sealFormat))
	if !known {
		return nil, fmt.Errorf("the machine has no copy of the folder that this release can read: "+getCopy, r)
	}
	packed, err := aead.Open(nil, nil, sealed, nil)
	if err != nil {
		return nil, fmt.Errorf("the cluster's secrets have changed: "+getCopy, r)
	}
	return unpack(packed)
}

// Outdated returns the directory in which [Update] saves the old versions of the files that it
// replaces in the folder dir.
func Outdated(dir string) string { return filepath.Join(dir, layout.Private, outdated) }

// keepEdits backs up the files that an update of the folder is about to overwrite or delete, since
// they may contain the operator's edits. It compares the folder's old and new contents, and saves
// the old files in the [Outdated] directory.
func keepEdits(dir string, old, fresh tree) error {
	for name, e := range old {
		if e.mode.IsDir() || bytes.Equal(e.content, fresh[name].content) {
			continue
		}
		to := filepath.Join(Outdated(dir), filepath.FromSlash(name))
		if err := errors.Join(atomicfile.MkdirAll(filepath.Dir(to), 0o700), layout.WriteFile(to, e.content, 0o600)); err != nil {
			return err
		}
	}
	return nil
}
