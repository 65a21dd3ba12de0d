package etcd

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/shearpin/shearpin/rebalance/store"
)

// Salvage reads the store under a prefix from the data directory of one member of etcd, which may
// be running. It is for a member that has lost its quorum, and so answers no request after a
// restart. The result may be out of date, and changes to it are only kept in memory.
func Salvage(dataDir, prefix string) (store.Store, error) {
	original, err := os.Open(filepath.Join(dataDir, "member", "snap", "db"))
	if err != nil {
		return nil, err
	}
	defer func() { _ = original.Close() }() // it was only read
	// Work on a copy, because a running member holds a lock on its database file.
	scratch, err := os.CreateTemp("", "etcd")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.Remove(scratch.Name()) }()
	_, err = io.Copy(scratch, original)
	if err := errors.Join(err, scratch.Close()); err != nil {
		return nil, err
	}
	return store.New(salvagedDisk{scratch.Name(), strings.TrimSuffix(prefix, "/") + "/" + entriesKey})
}

// salvagedDisk is a [store.Disk] on a copy of a member's database.
type salvagedDisk struct{ path, prefix string }

func (salvagedDisk) Commit([]store.Change) error { return nil }
func (salvagedDisk) Close() error                { return nil }

// Load replays the bbolt bucket "key", which lists etcd's changes in order. A deletion is a change
// without a value.
func (s salvagedDisk) Load() (entries []store.Entry, revision uint64, err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if damage := recover(); damage != nil { // bbolt panics on damaged pages
			err = fmt.Errorf("etcd's database is damaged: %v", damage)
		}
	}()
	db, err := bbolt.Open(s.path, 0, &bbolt.Options{ReadOnly: true})
	if err != nil {
		return nil, 0, err
	}
	defer func() { _ = db.Close() }() // it was only read
	latest := map[string]string{}
	err = db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte("key")).ForEach(func(_, value []byte) error {
			var change mvccpb.KeyValue
			err := proto.Unmarshal(value, &change)
			if key, ours := strings.CutPrefix(string(change.Key), s.prefix); ours {
				latest[key] = string(change.Value)
			}
			return err
		})
	})
	for key, value := range latest {
		if value != "" {
			entry, wrong := decode(value)
			entry.Key = key
			entries = append(entries, entry)
			revision = max(revision, entry.Revision)
			err = errors.Join(err, wrong)
		}
	}
	if err == nil && len(entries) == 0 {
		err = errors.New("etcd has no keys under " + s.prefix)
	}
	return entries, revision, err
}
