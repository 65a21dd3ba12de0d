package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Source says which documents to show or restore.
type Source struct {
	Folder string
	// Backup is the number of a backup; 0 means the newest that isn't unfinished.
	Backup int
	// Collections limits the selection to the named collections. If it is empty, all collections
	// are selected.
	Collections []string
	// Unless both are empty, Keys and Prefixes select the documents whose key is in Keys or begins
	// with one of the Prefixes. If the backup lacks one of the Keys, the others are still
	// processed, but an error is returned.
	Keys     map[string]bool
	Prefixes []string
	// SkipDamaged goes ahead even if some files are damaged, and leaves out their vbuckets. The
	// operation still returns an error at the end.
	SkipDamaged bool
	// Warn gets each warning as soon as it is known. It may be nil.
	Warn func(text string)
}

// source is a backup whose files have been checked.
type source struct {
	Source
	entry
	// entries lists the folder's backups, up to and including the one being read. chain is the part
	// of that list that a restore needs. chain is nil with [Policy].BeforeLoss, where each vbucket
	// may need a different chain.
	entries []entry
	chain   chain
	// lacking is an error that lists the vbuckets that are in no backup.
	lacking error
	// vbuckets lists the vbuckets to read: those that have at least one file, and no damaged one.
	// damage is an error that names the damaged files, or nil.
	vbuckets []sourceVBucket
	damage   error
	// empty is true for each vbucket that has no files in the backup, and so no documents.
	empty map[int]bool
	// layout has the collections that existed when the backup finished. The backup may also contain
	// documents of collections that had been dropped by then.
	//
	// The field selected has the names of the collections to read, by id.
	layout
	selected map[uint32]string
	// unfinished is the number of the folder's newest backup, if that backup is unfinished and an
	// older one was chosen instead. Otherwise it is 0.
	unfinished int
	// found records which of the Keys have been seen.
	found    sync.Map
	warnings []string
}

type sourceVBucket struct {
	vb    int
	files []locatedFile
}

// maxNamed is how many damaged files or missing keys an error names.
const maxNamed = 10

func (from Source) open(ctx context.Context, progress Progress) (*source, error) {
	s := &source{Source: from}
	if err := s.choose(); err != nil {
		return nil, err
	}
	if s.unfinished != 0 {
		s.warnf("backup %d is unfinished, so backup %d is used", s.unfinished, s.number)
	}
	return s, s.check(ctx, s.chain.vbuckets(), progress)
}

// choose finds the backup to use.
func (s *source) choose() (err error) {
	if s.entries, err = s.upToChosen(); err != nil {
		return err
	}
	if s.chain, err = chainOf(s.entries); err != nil {
		return err
	}
	s.entry = s.chain.newest()
	return nil
}

// readManifest reads the backup's manifest.
func (s *source) readManifest() (err error) {
	s.layout, err = layoutOf(s.entry)
	return err
}

func layoutOf(e entry) (l layout, err error) {
	m, err := collections.Parse(e.index.Manifest)
	if err != nil {
		return l, fmt.Errorf("backup %d: %w", e.number, err)
	}
	l.names, l.limits = m.Names(), m.Limits()
	for _, k := range m.Keys() {
		if k.IsScope() {
			l.scopes = append(l.scopes, k.Name)
		}
	}
	return l, nil
}

// selectCollections selects the collections.
func (s *source) selectCollections() {
	s.selected = maps.Clone(s.names)
	maps.DeleteFunc(s.selected, func(_ uint32, name string) bool {
		return len(s.Collections) > 0 && !slices.Contains(s.Collections, name)
	})
}

// check verifies the files of the given vbuckets, and sets s.vbuckets to the vbuckets that are to
// be read.
func (s *source) check(ctx context.Context, all []sourceVBucket, progress Progress) error {
	if err := s.readManifest(); err != nil {
		return err
	}
	// If only individual keys are wanted, try to read just the vbuckets that they hash to. If a key
	// isn't there, read all vbuckets, because a client with another hash function may have put it
	// elsewhere.
	if some := s.vbucketsOfKeys(all); len(some) < len(all) && s.hasAllKeys(ctx, some) {
		all = some
	}
	var files []locatedFile
	s.empty = map[int]bool{}
	for _, v := range all {
		files, s.empty[v.vb] = append(files, v.files...), len(v.files) == 0
	}
	verdicts, err := checkAll(ctx, files, checkContent, progress)
	if err != nil {
		return err
	}
	s.vbuckets = slices.DeleteFunc(all, func(v sourceVBucket) bool {
		return len(v.files) == 0 || slices.ContainsFunc(v.files, func(f locatedFile) bool { return verdicts[f.path] != nil })
	})
	for at, path := range slices.Sorted(maps.Keys(verdicts)) {
		if at == maxNamed {
			s.damage = errors.Join(s.damage, fmt.Errorf("and %d more files", len(verdicts)-at))
			break
		}
		s.damage = errors.Join(s.damage, verdicts[path])
	}
	if s.damage != nil && !s.SkipDamaged {
		return s.damage
	}
	if err := s.nameUnknown(ctx); err != nil {
		return err
	}
	for _, name := range s.Collections {
		if !slices.Contains(slices.Collect(maps.Values(s.names)), name) {
			return fmt.Errorf("backup %d has no collection %q", s.number, name)
		}
	}
	s.selectCollections()
	return nil
}

// vbucketsOfKeys narrows a list of vbuckets down to those that the selected keys hash to. It
// returns the whole list if more than half would remain. Narrowing would then save nothing, because
// the caller reads the narrowed list twice: once to check that it has the keys, and once to use
// them.
func (s *source) vbucketsOfKeys(all []sourceVBucket) []sourceVBucket {
	if len(s.Keys) == 0 || len(s.Prefixes) > 0 || len(s.index.VBuckets) == 0 {
		return all
	}
	wanted := map[int]bool{}
	for key := range s.Keys {
		wanted[int(vbmap.VBucketOf(key, len(s.index.VBuckets)))] = true
	}
	if 2*len(wanted) > len(all) {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), func(v sourceVBucket) bool { return !wanted[v.vb] })
}

// hasAllKeys reports whether the given vbuckets are intact, and have all of the Keys.
func (s *source) hasAllKeys(ctx context.Context, some []sourceVBucket) bool {
	trial := &source{Source: s.Source, layout: s.layout}
	trial.selectCollections()
	var reader changeReader
	for _, v := range some {
		err := reader.replay(v.files, func(f mcbp.Frame) error {
			c, err := parseChange(f)
			if err != nil {
				return err
			}
			trial.skipReason(c) // records the key
			return context.Cause(ctx)
		})
		if err != nil {
			return false
		}
	}
	return trial.missingKeys() == nil
}

func (s *source) warnf(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	s.warnings = append(s.warnings, text)
	if s.Warn != nil {
		s.Warn(text)
	}
}

// unknownScope is the name prefix for a collection that the backup's manifest lacks. The
// collection's hexadecimal id follows it.
const unknownScope = "_unknown."

// nameUnknown invents names for collections that have documents in the backup but are missing from
// its manifest. Without a name, their documents would be skipped.
//
// It only applies to backups made by [SaveDiverged], the oldest of which may have an incomplete
// manifest.
func (s *source) nameUnknown(ctx context.Context) error {
	if s.index.Node == "" {
		return nil
	}
	var reader changeReader
	for _, v := range s.vbuckets {
		err := reader.finalVersions(v.files, func(c change) error {
			if s.names[c.collection] == "" {
				s.names[c.collection] = fmt.Sprintf("%s%x", unknownScope, c.collection)
				s.warnf("the backup has no name for one of its collections, so it is called %s", s.names[c.collection])
			}
			return context.Cause(ctx)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// upToChosen returns the folder's backups up to and including number s.Backup, or the newest
// finished one if s.Backup is 0.
func (s *source) upToChosen() ([]entry, error) {
	entries, err := scanSome(s.Folder)
	if err != nil {
		return nil, err
	}
	for at, e := range slices.Backward(entries) {
		switch {
		case e.number == s.Backup && e.isUnfinished():
			return nil, fmt.Errorf("backup %d is unfinished", e.number)
		case e.number == s.Backup, s.Backup == 0 && !e.isUnfinished():
			if last := entries[len(entries)-1]; s.Backup == 0 && last.isUnfinished() {
				s.unfinished = last.number
			}
			return entries[:at+1], nil
		}
	}
	if s.Backup == 0 {
		return nil, fmt.Errorf("%s has no complete backup", s.Folder)
	}
	return nil, fmt.Errorf("%s has no backup %d", s.Folder, s.Backup)
}

// skipReason returns the reason for skipping a change: its collection was dropped, or the [Source]
// doesn't select it. If there is no such reason, it returns the outcome [undecided].
func (s *source) skipReason(c change) outcome {
	hasPrefix := func(prefix string) bool { return bytes.HasPrefix(c.key, []byte(prefix)) }
	switch {
	case s.names[c.collection] == "":
		return dropped
	case s.selected[c.collection] == "",
		len(s.Keys)+len(s.Prefixes) > 0 && !s.Keys[string(c.key)] && !slices.ContainsFunc(s.Prefixes, hasPrefix):
		return unselected
	case s.Keys[string(c.key)]:
		s.found.Store(string(c.key), true)
	}
	return undecided
}

// missingKeys returns an error for requested keys that the backup lacks. Call it after reading
// everything.
func (s *source) missingKeys() error {
	var missing []string
	for key := range s.Keys {
		if _, found := s.found.Load(key); !found {
			missing = append(missing, strconv.Quote(key))
		}
	}
	count := len(missing)
	if count == 0 || s.damage != nil {
		return nil //nolint:nilerr // the keys may be in the damaged files, which skipped reports
	}
	slices.Sort(missing)
	if count > maxNamed {
		missing = append(missing[:maxNamed], "...")
	}
	return fmt.Errorf("backup %d lacks %d of the %d keys in %s: %s",
		s.number, count, len(s.Keys), strings.Join(slices.Sorted(maps.Values(s.selected)), ", "), strings.Join(missing, ", "))
}

// skippedError returns an error that lists the vbuckets that had to be left out, because their
// files are damaged or no backup has them. It returns nil if there are none.
func (s *source) skippedError() error {
	if s.damage == nil {
		return s.lacking
	}
	return errors.Join(s.lacking, fmt.Errorf("the vbuckets of these files were left out:\n%w", s.damage))
}
