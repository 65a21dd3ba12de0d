package disk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"strings"
	"sync"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
)

// File is a bucket on disk: its settings, its state, and each vbucket's header and items.
type File struct {
	path   string
	noSync bool
	// swap is read-locked during transactions, and write-locked while the underlying file is being
	// replaced.
	swap sync.RWMutex
	db   *bbolt.DB
}

var (
	rootName     = []byte("bucket")
	vbucketsName = []byte("vbuckets")
)

const (
	settingsKey = "settings"
	stateKey    = "state"
	headerKey   = "header"
	manifestKey = "manifest"
	// oldCleanKey marks a clean shutdown in a file that was last written without a [State]. Writing
	// a State deletes the key. So if the key is present, any stored State may be outdated.
	oldCleanKey = "clean"
)

// State is what a bucket's file records about the bucket as a whole, apart from its settings and
// its collections manifest.
type State struct {
	// Clean means that the file is complete: it was closed cleanly.
	Clean bool `json:"clean"`
	// VBuckets lists the vbuckets in the file, in ascending order. Without this list, a vbucket
	// that has disappeared would go unnoticed.
	VBuckets []uint16 `json:"vbuckets"`
}

var errNotABucket = errors.New("it contains no bucket")

// Create creates the file of a new bucket. The file must not exist yet. settings is stored as JSON,
// whose "name" field is the bucket's name. manifest may be nil.
func (d *Dir) Create(bucket string, settings any, manifest []byte) (*File, error) {
	path := d.Path(bucket)
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return nil, errors.Join(&fs.PathError{Op: "create", Path: path, Err: fs.ErrExist}, err)
	}
	record, err := encodeJSON(settingsKey, settings)
	if err != nil {
		return nil, err
	}
	if err := os.RemoveAll(path + unfinishedSuffix); err != nil {
		return nil, err
	}
	f, err := createFile(path+unfinishedSuffix, d.noSync, func(root *bbolt.Bucket) error {
		err := root.Put([]byte(settingsKey), record)
		if err == nil && manifest != nil {
			err = root.Put([]byte(manifestKey), sealManifest(manifest))
		}
		return err
	})
	if err == nil {
		err = f.rename(path)
	}
	if err != nil {
		return nil, err
	}
	return f, nil
}

// createFile creates a bucket's file without vbuckets, and calls fill to add the bucket-level data.
// On failure, no file is left behind.
func createFile(path string, noSync bool, fill func(root *bbolt.Bucket) error) (*File, error) {
	db, err := openFile(path, noSync, false)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(path))
	}
	f := &File{path: path, noSync: noSync, db: db}
	err = f.update(func(tx *bbolt.Tx) error {
		root, err := tx.CreateBucket(rootName)
		if err == nil {
			err = fill(root)
		}
		if err == nil {
			_, err = tx.CreateBucket(vbucketsName)
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(err, f.Close(), os.Remove(path))
	}
	return f, nil
}

// Open opens a bucket's file for reading, and reads its settings.
func (d *Dir) Open(path string, settings any) (f *File, err error) {
	if info, err := os.Stat(path); err == nil && info.Size() == 0 {
		return nil, ErrEmpty
	}
	db, err := openFile(path, d.noSync, true)
	if err != nil {
		return nil, err
	}
	f = &File{path: path, noSync: d.noSync, db: db}
	err = f.view(func(tx *bbolt.Tx) error {
		root := tx.Bucket(rootName)
		if root == nil {
			return &CorruptError{path, errNotABucket}
		}
		var named struct {
			Name string `json:"name"`
		}
		record := root.Get([]byte(settingsKey))
		err := decodeJSON(settingsKey, record, &named)
		if err == nil {
			err = decodeJSON(settingsKey, record, settings)
		}
		if err != nil {
			return &CorruptError{path, fmt.Errorf("settings: %w", err)}
		}
		if tx.Bucket(vbucketsName) == nil || d.Path(named.Name) != path {
			return &CorruptError{path, ErrContent}
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return f, nil
}

// Path is the file's name.
func (f *File) Path() string { return f.path }

// Reopen closes the file and opens it again. When bbolt opens a file for writing, a damaged page
// can crash the process; see [openFile]. So before switching to write mode, the caller must check
// the file by reading all of it.
func (f *File) Reopen(readOnly bool) error {
	err := f.Close()
	if err == nil {
		f.db, err = openFile(f.path, f.noSync, readOnly)
	}
	return err
}

// Close closes the file. It may be called more than once.
func (f *File) Close() error {
	if f.db == nil {
		return nil
	}
	return guard(f.path, f.db.Close)
}

func (f *File) view(act func(tx *bbolt.Tx) error) error {
	f.swap.RLock()
	defer f.swap.RUnlock()
	return guard(f.path, func() error { return f.db.View(act) })
}

func (f *File) update(act func(tx *bbolt.Tx) error) error {
	f.swap.RLock()
	defer f.swap.RUnlock()
	return guard(f.path, func() error { return f.db.Update(act) })
}

// SetClean sets [State].Clean, which tells the next process that opens the file whether it was
// closed cleanly, with all changes written.
func (f *File) SetClean(clean bool) error {
	return f.update(func(tx *bbolt.Tx) error { return writeState(tx, clean) })
}

// writeState records the bucket's State, listing the vbuckets that are currently in the file.
func writeState(tx *bbolt.Tx, clean bool) error {
	s := State{Clean: clean, VBuckets: []uint16{}}
	err := tx.Bucket(vbucketsName).ForEachBucket(func(name []byte) error {
		s.VBuckets = append(s.VBuckets, binary.BigEndian.Uint16(name))
		return nil
	})
	if err != nil {
		return err
	}
	record, err := encodeJSON(stateKey, s)
	if err != nil {
		return err
	}
	root := tx.Bucket(rootName)
	return errors.Join(root.Put([]byte(stateKey), record), root.Delete([]byte(oldCleanKey)))
}

// State returns the recorded state. If no state was recorded, the list of vbuckets is nil.
func (f *File) State() (s State, err error) {
	err = f.view(func(tx *bbolt.Tx) error {
		root := tx.Bucket(rootName)
		key, into := stateKey, any(&s)
		if root.Get([]byte(oldCleanKey)) != nil {
			key, into = oldCleanKey, &s.Clean
		}
		record := root.Get([]byte(key))
		if record == nil {
			return nil
		}
		if err := decodeJSON(key, record, into); err != nil {
			return &CorruptError{f.path, fmt.Errorf("%s: %w", key, err)}
		}
		return nil
	})
	if err != nil {
		return State{}, err
	}
	return s, nil
}

// SetManifest stores the manifest of the bucket's collections.
func (f *File) SetManifest(text []byte) error {
	return f.update(func(tx *bbolt.Tx) error { return tx.Bucket(rootName).Put([]byte(manifestKey), sealManifest(text)) })
}

func sealManifest(text []byte) []byte {
	return Seal(manifestKey, append(make([]byte, Prefix), text...))
}

// Manifest returns the manifest that was stored by [File.SetManifest] or when the file was created,
// or nil if there is none.
func (f *File) Manifest() (text []byte, err error) {
	err = f.view(func(tx *bbolt.Tx) error {
		record := tx.Bucket(rootName).Get([]byte(manifestKey))
		if record == nil {
			return nil
		}
		content, err := Unseal(manifestKey, record)
		if err != nil {
			return &CorruptError{f.path, fmt.Errorf("manifest: %w", err)}
		}
		text = bytes.Clone(content)
		return nil
	})
	return text, err
}

// ChangeSettings reads the settings, lets edit change them, and writes them.
func (f *File) ChangeSettings(settings any, edit func()) error {
	return f.update(func(tx *bbolt.Tx) error {
		root := tx.Bucket(rootName)
		if err := decodeJSON(settingsKey, root.Get([]byte(settingsKey)), settings); err != nil {
			return &CorruptError{f.path, fmt.Errorf("settings: %w", err)}
		}
		edit()
		record, err := encodeJSON(settingsKey, settings)
		if err != nil {
			return err
		}
		return root.Put([]byte(settingsKey), record)
	})
}

// Change lists the writes for one vbucket, in the order in which they are applied. Keys start with
// the id of their collection.
type Change struct {
	VB uint16
	// Drop removes the vbucket; all other fields are then empty. Fresh first deletes the vbucket's
	// existing data.
	Drop, Fresh bool
	// Empty lists the collections whose items must all be deleted. Each is identified by its
	// encoded collection id, which is the prefix of all its keys.
	Empty []string
	// Remove lists the documents to delete. Settle lists the keys whose prepare or abort marker
	// must be deleted. A document in Write deletes the prepare or abort marker of its key
	// automatically.
	Remove, Settle []string
	Write          iter.Seq[Item]
	// Header is stored as JSON.
	Header any
}

// Item is a record to be stored under a document's key. If Mark is false, the record holds the
// document. Otherwise it holds a prepare, or the marker of an aborted prepare. The record must
// already have its checksum; see [Seal].
type Item struct {
	Key    string
	Mark   bool
	Record []byte
}

// Write applies changes atomically. It calls proceed just before the commit, and aborts if proceed
// returns an error.
func (f *File) Write(changes []Change, proceed func() error) error {
	return f.update(func(tx *bbolt.Tx) error {
		vbs, others := tx.Bucket(vbucketsName), false
		for i := range changes {
			c := &changes[i]
			if err := c.apply(vbs); err != nil {
				return fmt.Errorf("vbucket %d: %w", c.VB, err)
			}
			others = others || c.Drop || c.Fresh
		}
		if others {
			if err := writeState(tx, false); err != nil {
				return err
			}
		}
		return proceed()
	})
}

func (c *Change) apply(vbs *bbolt.Bucket) error {
	name := vbucketName(c.VB)
	if c.Drop || c.Fresh {
		if err := vbs.DeleteBucket(name); err != nil && !errors.Is(err, bbolterrors.ErrBucketNotFound) {
			return err
		}
	}
	if c.Drop {
		return nil
	}
	vb, err := vbs.CreateBucketIfNotExists(name)
	if err != nil {
		return err
	}
	places := vbucketPlaces{vb: vb}
	if _, err := places.make(docsPlace); err != nil {
		return err
	}
	if err := places.write(c); err != nil {
		return err
	}
	record, err := encodeJSON(headerKey, c.Header)
	if err != nil {
		return err
	}
	if places.find(collectionDocsPlace) != nil {
		record[0] = recordWithCollections
	}
	return vb.Put([]byte(headerKey), record)
}

func vbucketName(vb uint16) []byte { return binary.BigEndian.AppendUint16(nil, vb) }

// place identifies one of the four bbolt buckets that hold a vbucket's items. Documents are stored
// separately from prepares and abort markers, and the default collection separately from all other
// collections.
//
// Keys of the default collection are stored without their collection id, so that files without
// collections need no conversion.
type place int

const (
	docsPlace place = iota
	preparesPlace
	collectionDocsPlace
	collectionPreparesPlace
	placeCount
)

var placeNames = [placeCount][]byte{
	docsPlace: []byte("documents"), preparesPlace: []byte("prepares"),
	collectionDocsPlace: []byte("collection documents"), collectionPreparesPlace: []byte("collection prepares"),
}

// defaultCollection is the id of the default collection, encoded as a key prefix.
const defaultCollection = "\x00"

// placeOf returns the bbolt bucket in which an item is stored, and the item's key in that bucket.
// mark means that the item is a prepare or abort marker rather than a document.
func placeOf(key string, mark bool) (p place, stored []byte) {
	plain, ofDefault := strings.CutPrefix(key, defaultCollection)
	if !ofDefault {
		p = collectionDocsPlace
	}
	if mark {
		p++
	}
	return p, []byte(plain)
}

// prefix returns what to prepend to a key from the bbolt bucket p to get the item's full key. Keys
// of the default collection are stored without their collection id, so for them the result is that
// id. Other keys are stored in full, and the result is "".
func (p place) prefix() string {
	if p == docsPlace || p == preparesPlace {
		return defaultCollection
	}
	return ""
}

// vbucketPlaces caches the handles of the bbolt buckets that hold a vbucket's items, for the
// duration of one transaction. Those bbolt buckets (see [place]) are created on demand. Most
// vbuckets only ever need one, for the documents of the default collection.
type vbucketPlaces struct {
	vb     *bbolt.Bucket
	opened [placeCount]*bbolt.Bucket
	looked [placeCount]bool
}

// pageFill is how full bbolt leaves a page when it splits the page. The value suits keys that
// arrive in random order, usually in large batches. With emptier pages, the file would be a quarter
// larger after a bulk load. With fuller pages, later inserts would cause too many splits.
const pageFill = 0.75

// find returns the bbolt bucket for p, or nil if it does not exist.
func (vp *vbucketPlaces) find(p place) *bbolt.Bucket {
	if !vp.looked[p] {
		vp.looked[p] = true
		vp.keep(p, vp.vb.Bucket(placeNames[p]))
	}
	return vp.opened[p]
}

func (vp *vbucketPlaces) keep(p place, b *bbolt.Bucket) {
	vp.opened[p] = b
	if b != nil {
		b.FillPercent = pageFill
	}
}

func (vp *vbucketPlaces) make(p place) (b *bbolt.Bucket, err error) {
	if b = vp.find(p); b == nil {
		b, err = vp.vb.CreateBucket(placeNames[p])
		vp.keep(p, b)
	}
	return b, err
}

func (vp *vbucketPlaces) remove(key string, mark bool) error {
	p, stored := placeOf(key, mark)
	if b := vp.find(p); b != nil {
		return b.Delete(stored)
	}
	return nil
}

// empty deletes all documents, prepares and abort markers of a collection, by deleting the keys
// that begin with the collection's id. The default collection's keys are stored without an id, in
// bbolt buckets of their own, so in that case it deletes every key in those buckets.
func (vp *vbucketPlaces) empty(collection string) error {
	for _, mark := range []bool{false, true} {
		p, prefix := placeOf(collection, mark)
		b := vp.find(p)
		if b == nil {
			continue
		}
		at := b.Cursor()
		for key, _ := at.Seek(prefix); key != nil && bytes.HasPrefix(key, prefix); key, _ = at.Seek(prefix) {
			if err := at.Delete(); err != nil {
				return err
			}
		}
	}
	return nil
}

// write removes and writes items.
func (vp *vbucketPlaces) write(c *Change) error {
	for _, collection := range c.Empty {
		if err := vp.empty(collection); err != nil {
			return err
		}
	}
	for _, key := range c.Remove {
		if err := vp.remove(key, false); err != nil {
			return err
		}
	}
	for _, key := range c.Settle {
		if err := vp.remove(key, true); err != nil {
			return err
		}
	}
	if c.Write == nil {
		return nil
	}
	for it := range c.Write {
		if !it.Mark {
			if err := vp.remove(it.Key, true); err != nil {
				return err
			}
		}
		p, stored := placeOf(it.Key, it.Mark)
		to, err := vp.make(p)
		if err != nil {
			return err
		}
		if err := to.Put(stored, it.Record); err != nil {
			return err
		}
	}
	return nil
}

// VBuckets lists the ids of the stored vbuckets that are below limit, in ascending order. If there
// is an error, the list may be incomplete.
func (f *File) VBuckets(limit int) (ids []uint16, err error) {
	err = f.view(func(tx *bbolt.Tx) error {
		return tx.Bucket(vbucketsName).ForEachBucket(func(name []byte) error {
			if len(name) != 2 || int(binary.BigEndian.Uint16(name)) >= limit {
				return &CorruptError{f.path, fmt.Errorf("vbucket named %x", name)}
			}
			ids = append(ids, binary.BigEndian.Uint16(name))
			return nil
		})
	})
	return ids, err
}

var errNoVBucket = errors.New("it is missing")

// Header is a vbucket's header, decoded from JSON.
type Header interface{ Valid() bool }

// ReadHeader reads a vbucket's header.
func (f *File) ReadHeader(vb uint16, h Header) error {
	return f.view(func(tx *bbolt.Tx) error {
		_, err := f.vbucket(tx, vb, h)
		return err
	})
}

func (f *File) vbucket(tx *bbolt.Tx, id uint16, h Header) (*bbolt.Bucket, error) {
	vb := tx.Bucket(vbucketsName).Bucket(vbucketName(id))
	err := errNoVBucket
	if vb != nil {
		err = decodeJSON(headerKey, vb.Get([]byte(headerKey)), h)
	}
	if err == nil && !h.Valid() {
		err = ErrContent
	}
	if err != nil {
		return nil, f.Corrupt(id, "header", err)
	}
	return vb, nil
}

// Read reads a vbucket's header, then calls item for each of its items, in any order, and done
// after the last. The records are part of the mapped file: copy any that are needed after done.
func (f *File) Read(id uint16, h Header, item func(key string, record []byte) error, done func()) error {
	return f.view(func(tx *bbolt.Tx) error {
		vb, err := f.vbucket(tx, id, h)
		if err != nil {
			return err
		}
		if vb.Bucket(placeNames[docsPlace]) == nil {
			return f.Corrupt(id, "documents", ErrContent)
		}
		for p := range placeCount {
			b := vb.Bucket(placeNames[p])
			if b == nil {
				continue
			}
			err := b.ForEach(func(stored, record []byte) error {
				key := p.prefix() + string(stored)
				err := ErrContent
				if strings.HasPrefix(key, defaultCollection) == (p.prefix() != "") {
					err = item(key, record)
				}
				if err != nil {
					return f.Corrupt(id, fmt.Sprintf("document %q", stored), err)
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
		done()
		return nil
	})
}

// Limit sets the maximum size of the file, so that writes that would exceed it fail; 0 means no
// limit. Like Transactions, it is for tests.
func (f *File) Limit(bytes int) error {
	return f.update(func(tx *bbolt.Tx) error {
		tx.DB().MaxSize = bytes
		return nil
	})
}

// Transactions returns the number of transactions so far.
func (f *File) Transactions() (n int) {
	_ = f.view(func(tx *bbolt.Tx) error { // a closed file has none
		n = tx.ID()
		return nil
	})
	return n
}

// Corrupt returns a [CorruptError] about a part of a vbucket.
func (f *File) Corrupt(vb uint16, what string, cause error) error {
	return &CorruptError{f.path, fmt.Errorf("vbucket %d: %s: %w", vb, what, cause)}
}
