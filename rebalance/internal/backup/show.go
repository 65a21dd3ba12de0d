package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"
	"unicode/utf8"

	"github.com/klauspost/compress/snappy"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Document is a line that [Show] prints. Keys, values and attributes that aren't UTF-8 are in the
// fields that end in _base64. The CAS is a string, because many parsers would round it.
type Document struct {
	Collection string    `json:"collection"`
	Key        string    `json:"key,omitempty"`
	KeyBytes   []byte    `json:"key_base64,omitempty"`
	VB         int       `json:"vb"`
	Seqno      uint64    `json:"seqno"`
	Rev        uint64    `json:"rev"`
	CAS        uint64    `json:"cas,string"`
	Flags      uint32    `json:"flags"`
	Expires    time.Time `json:"expires,omitzero"`
	Deleted    bool      `json:"deleted,omitempty"`
	DeletedAt  time.Time `json:"deleted_at,omitzero"`

	Value      *string           `json:"value,omitempty"`
	ValueBytes []byte            `json:"value_base64,omitempty"`
	Xattrs     map[string]string `json:"xattrs,omitempty"`
	XattrBytes map[string][]byte `json:"xattrs_base64,omitempty"`
}

// Show writes the final version of each document as of a backup, deletions included, as JSON lines.
func Show(ctx context.Context, from Source, w io.Writer) error {
	s, err := from.open(ctx, nil)
	if err != nil {
		return err
	}
	out := bufio.NewWriterSize(w, bufferSize)
	var line bytes.Buffer
	lines, skipped := json.NewEncoder(&line), map[outcome]int{}
	lines.SetEscapeHTML(false)
	var reader changeReader
	for _, v := range s.vbuckets {
		err := reader.finalVersions(v.files, func(c change) error {
			if why := s.skipReason(c); ctx.Err() != nil || why != undecided {
				skipped[why]++
				return context.Cause(ctx)
			}
			d, err := documentOf(c)
			if err != nil {
				return fmt.Errorf("document %q: %w", c.key, err)
			}
			d.Collection, d.VB = s.names[c.collection], v.vb
			line.Reset()
			if err = lines.Encode(d); err == nil {
				_, err = out.WriteString(printable.JSON(line.Bytes()))
			}
			return err
		})
		if err != nil {
			return cmp.Or(err, out.Flush())
		}
	}
	err = out.Flush()
	if skipped[dropped] > 0 {
		s.warnf("skipped %d documents whose collection was dropped before the backup", skipped[dropped])
	}
	return cmp.Or(err, s.skippedError(), s.missingKeys())
}

// maxInflated limits the size of a decompressed value. It exceeds the largest possible value with
// its attributes.
const maxInflated = 32 << 20

var errMalformed = errors.New("its value is malformed")

// inflated returns the uncompressed value of a change, with its attributes.
func inflated(c change) ([]byte, error) {
	if c.datatype&mcbp.DatatypeSnappy == 0 || len(c.value) == 0 {
		return c.value, nil
	}
	if n, err := snappy.DecodedLen(c.value); err != nil || n > maxInflated {
		return nil, errMalformed
	}
	value, err := snappy.Decode(nil, c.value)
	if err != nil {
		return nil, errMalformed
	}
	return value, nil
}

func documentOf(c change) (d Document, err error) {
	unix := func(seconds uint32) (t time.Time) {
		if seconds != 0 {
			t = time.Unix(int64(seconds), 0).UTC()
		}
		return t
	}
	d = Document{
		Seqno: c.seqno, Rev: c.rev, CAS: c.cas, Flags: c.flags, Expires: unix(c.expiry), Deleted: c.deleted, DeletedAt: unix(c.deleteTime),
	}
	if utf8.Valid(c.key) {
		d.Key = string(c.key)
	} else {
		d.KeyBytes = c.key
	}
	value, err := inflated(c)
	if err != nil {
		return d, err
	}
	if c.datatype&mcbp.DatatypeXattr != 0 && len(value) > 0 {
		if value, err = d.takeXattrs(value); err != nil {
			return d, err
		}
	}
	switch {
	case c.deleted:
	case utf8.Valid(value):
		d.Value = new(string(value))
	default:
		d.ValueBytes = value
	}
	return d, nil
}

// takeXattrs returns the body of a value that begins with extended attributes. The attribute
// section and each attribute are prefixed with their length, and each attribute's name and value
// are terminated by a NUL.
func (d *Document) takeXattrs(value []byte) (body []byte, err error) {
	cut := func(b []byte) (part, rest []byte, ok bool) {
		if len(b) < 4 || uint64(binary.BigEndian.Uint32(b)) > uint64(len(b)-4) {
			return nil, nil, false
		}
		end := 4 + int(binary.BigEndian.Uint32(b))
		return b[4:end], b[end:], true
	}
	d.Xattrs, d.XattrBytes = map[string]string{}, map[string][]byte{}
	section, body, ok := cut(value)
	for ok && len(section) > 0 {
		var pair []byte
		pair, section, ok = cut(section)
		name, text, _ := bytes.Cut(bytes.TrimSuffix(pair, []byte{0}), []byte{0})
		if utf8.Valid(text) {
			d.Xattrs[string(name)] = string(text)
		} else {
			d.XattrBytes[string(name)] = text
		}
	}
	if !ok {
		return nil, errMalformed
	}
	return body, nil
}
