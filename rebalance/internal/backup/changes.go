package backup

import (
	"bufio"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"iter"
	"os"

	"github.com/klauspost/compress/zstd"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
)

// This file writes and reads files of changes.

const (
	// window is the size of the compression window, which determines how much memory a
	// reader needs.
	window     = 1 << 20
	bufferSize = 64 << 10
	// maxDecoded is how many bytes of a vbucket's changes a reader keeps between its two passes.
	maxDecoded = 4 << 20
)

// changeWriter saves DCP streams to compressed files. It can be reused, but only for one file at a
// time.
type changeWriter struct {
	encoder *zstd.Encoder
	limit   *diskLimit
}

// save writes the document changes in a DCP stream to a file, and returns once they are on disk. It
// takes the position at which the stream starts, and returns the position at which it ended. It
// leaves no file if the stream has no changes, or on error. The throttle function is called with
// the size of each change.
func (w *changeWriter) save(
	path string, start position, frames iter.Seq2[mcbp.Frame, error], throttle func(bytes int) error,
) (end position, saved file, err error) {
	end, saved.After = start, start.Seqno
	var out *os.File
	var sum hash.Hash
	take := func(f mcbp.Frame) error {
		isChange, err := end.advance(f)
		if err != nil || !isChange {
			return err
		}
		if out == nil {
			if out, err = createFile(path); err != nil {
				return permanentError{err}
			}
			sum = sha256.New()
			if err = w.reset(io.MultiWriter(w.limit.guard(out), sum)); err != nil {
				return permanentError{err}
			}
		}
		if _, err := w.encoder.Write(f); err != nil {
			return permanentError{err}
		}
		saved.Changes++
		return throttle(len(f))
	}
	for f, failed := range frames {
		if err = failed; err == nil {
			err = take(f)
		}
		if err != nil {
			break
		}
	}
	if out == nil {
		return end, saved, err
	}
	if err == nil {
		if err = cmp.Or(w.encoder.Close(), out.Sync()); err == nil {
			saved.Bytes, err = out.Seek(0, io.SeekCurrent)
		}
		if err = cmp.Or(err, out.Close()); err == nil {
			saved.SHA256 = fmt.Sprintf("%x", sum.Sum(nil))
			return end, saved, nil
		}
		err = permanentError{err}
	}
	_, _ = out.Close(), os.Remove(path) // no index lists it, so a leftover is deleted when the backup completes
	return end, saved, err
}

func (w *changeWriter) reset(out io.Writer) (err error) {
	if w.encoder != nil {
		w.encoder.Reset(out)
		return nil
	}
	w.encoder, err = zstd.NewWriter(out, zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(window))
	return err
}

// checkSize detects a missing or truncated file without reading it.
func checkSize(f locatedFile) error {
	info, err := os.Stat(f.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return &damageError{f.path, "is missing"}
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return &damageError{f.path, "is not a regular file"}
	case info.Size() != f.Bytes:
		return &damageError{f.path, fmt.Sprintf("has %d bytes instead of %d", info.Size(), f.Bytes)}
	}
	return nil
}

// checkContent compares a file with its checksum.
func checkContent(f locatedFile) error {
	if err := checkSize(f); err != nil {
		return err
	}
	return readChecked(f, func(io.Reader) error { return nil })
}

// readChecked calls read, which may consume any part of the file, and then verifies the checksum of
// the whole file.
func readChecked(f locatedFile, read func(io.Reader) error) error {
	in, err := os.Open(f.path)
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }() // it was only read
	sum := sha256.New()
	if err := read(io.TeeReader(in, sum)); err != nil {
		return err
	}
	if _, err := io.Copy(sum, in); err != nil {
		return err
	}
	if fmt.Sprintf("%x", sum.Sum(nil)) != f.SHA256 {
		return &damageError{f.path, "is damaged or belongs to another backup: its checksum is wrong"}
	}
	return nil
}

// changeReader reads the changes in a backup's files. It can be reused, but only for one vbucket at
// a time.
type changeReader struct {
	decoder *zstd.Decoder
	in      *bufio.Reader
	// The fields file and frame are the file and the DCP frame that are currently being read.
	file  locatedFile
	frame mcbp.Frame
	// decoded has the frames of a small vbucket, one after the other.
	decoded []byte
}

// finalVersions yields the last change of each key in a vbucket's files. A change is only valid
// until the next iteration. All files are verified before the first change is yielded.
func (r *changeReader) finalVersions(files []locatedFile, yield func(change) error) error {
	return finalVersions(r.replayer(files), changesIn(files), keysInMemory, func(f mcbp.Frame) error {
		c, err := parseChange(f)
		if err != nil {
			return err
		}
		if r.file.superseded {
			c = c.asDeletion()
		}
		return yield(c)
	})
}

// replayer returns a function that calls [changeReader.replay] for the given files. It keeps small
// changes from the first call, because decoding them is the larger part of a restore's work.
func (r *changeReader) replayer(files []locatedFile) func(each func(mcbp.Frame) error) error {
	isKept := false
	return func(each func(mcbp.Frame) error) error {
		if isKept {
			return r.replayDecoded(files, each)
		}
		size := 0
		r.decoded = r.decoded[:0]
		err := r.replay(files, func(f mcbp.Frame) error {
			if size += len(f); size <= maxDecoded {
				r.decoded = append(r.decoded, f...)
			}
			return each(f)
		})
		isKept = err == nil && size <= maxDecoded
		return err
	}
}

func (r *changeReader) replayDecoded(files []locatedFile, each func(mcbp.Frame) error) error {
	rest := r.decoded
	for _, r.file = range files {
		for range r.file.Changes {
			size, err := mcbp.FrameLen(rest, maxDecoded)
			if err == nil {
				err = each(rest[:size:size])
			}
			if err != nil {
				return err
			}
			rest = rest[size:]
		}
	}
	return nil
}

// replay passes every change in the files to the callback, in order. It never passes on more
// changes from a file than the backup's index says the file has.
func (r *changeReader) replay(files []locatedFile, each func(mcbp.Frame) error) (err error) {
	if r.decoder == nil { // with a concurrency of 1 it has no goroutine, and needn't be closed
		if r.decoder, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(window)); err != nil {
			return err
		}
		r.in = bufio.NewReaderSize(nil, bufferSize)
	}
	for _, f := range files {
		r.file = f
		if err := readChecked(f, func(in io.Reader) error { return r.frames(f, in, each) }); err != nil {
			return err
		}
	}
	return nil
}

func (r *changeReader) frames(f locatedFile, in io.Reader, each func(mcbp.Frame) error) error {
	err := r.decoder.Reset(in)
	r.in.Reset(r.decoder)
	for count := 0; err == nil; count++ {
		r.frame, err = vbstream.ReadFrame(r.in, r.frame)
		switch {
		case errors.Is(err, io.EOF) && count == f.Changes:
			return nil
		case err == nil && count >= f.Changes:
			err = errors.New("it has more changes than its index says")
		case err == nil:
			if err := each(r.frame); err != nil {
				return err
			}
		}
	}
	return &damageError{f.path, fmt.Sprintf("cannot be decoded: %v", err)}
}
