package engine

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// TestRequests sends the requests in testdata/requests and compares the answers. With -rewrite, the
// files get the answers of the node under test: only do that with a real engine, which is the
// judge.
//
// Each file has a bucket of its own, where vbucket 3 is active, 4 a replica, 6 dead, and all others
// are missing. A block begins with the name of a connection and, at its first use, the features to
// negotiate: "modern xerror json". Each line below is a request:
//
//	OPCODE [KEY] [vb=N] [cas=NAME|N] [datatype=N] [frames=HEX] [extras=HEX] [value=TEXT] [hex=HEX] [size=N]
//
// OPCODE is a name or a number. The vbucket defaults to 3, and extras to what the command must
// have: flags=N and expiry=N fill them. "key" is a key in hexadecimal, "hex" is a value in
// hexadecimal, "size" one of that many bytes. Below the dashes is a line per answer: the status and
// everything in the answer that is not zero. The first CAS is called a, the next one b, and so on;
// that of a locked document is "locked". An expiry is shown in seconds from now, rounded to
// hundreds.
//
// A range scan is created by a value in which UUID stands for that of vbucket 3. "scan=N,N,N" then
// fills the extras of RANGE_SCAN_CONTINUE with its id and the limits on documents, milliseconds and
// bytes, "scan" those of RANGE_SCAN_CANCEL.
//
// "unlocked KEY" repeats a GET until the document is not locked.
//
// Where the versions differ, each has its own block, marked engine=7.6 or engine=8.0. The embedded
// node answers as 8.0 does.
func TestRequests(t *testing.T) {
	long.Only(t)
	datadriven.Walk(t, "testdata/requests", func(t *testing.T, path string) {
		b := createBucket(t)
		for vb, state := range map[uint16]mcbp.VBucketState{3: mcbp.VBucketActive, 4: mcbp.VBucketReplica, 6: mcbp.VBucketDead} {
			b.become(vb, state)
		}
		b.admit()
		b.settleClock()
		log, err := b.FailoverLog(t.Context(), 3)
		require.NoError(t, err)
		talk := &conversation{peers: map[string]*peer{}, uuid: strconv.FormatUint(log[0].UUID, 10)}
		is76 := b.node.is76(t)
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			if version, marked := d.Arg("engine"); marked && (version.SingleVal(t) == "7.6") != is76 {
				return d.Expected
			}
			return talk.block(t, b, d)
		})
	})
}

// settleClock waits until documents that expired long ago are gone at once. In the first seconds of
// an engine's life they stay for a moment, because its clock starts with it.
func (b *bucket) settleClock() {
	b.t.Helper()
	const elsewhere = 9
	b.become(elsewhere, mcbp.VBucketActive)
	longAgo := binary.BigEndian.AppendUint32(make([]byte, 4), 1_000_000_000)
	eventually(b.t, "the clock runs", func() bool {
		answer, err := b.Do(b.t.Context(), &mcbp.Packet{
			Opcode: mcbp.OpSet, VBucket: elsewhere, Key: []byte("k"), Extras: longAgo, Value: []byte("v"),
		})
		require.NoError(b.t, err)
		require.Equal(b.t, mcbp.StatusSuccess, answer.Status())
		answer, err = b.Do(b.t.Context(), &mcbp.Packet{Opcode: mcbp.OpGet, VBucket: elsewhere, Key: []byte("k")})
		require.NoError(b.t, err)
		return answer.Status() == mcbp.StatusKeyNotFound
	})
	require.NoError(b.t, b.DeleteVBucket(b.t.Context(), elsewhere))
}

type conversation struct {
	peers map[string]*peer
	// cas has every CAS seen so far; its name is its index.
	cas []uint64
	// uuid is that of vbucket 3, scan the id of the last range scan.
	uuid string
	scan []byte
}

func (c *conversation) block(t *testing.T, b *bucket, d *datadriven.TestData) string {
	p := c.peers[d.Cmd]
	if p == nil {
		var features []mcbp.Feature
		for _, arg := range d.CmdArgs {
			if arg.Key != "engine" {
				features = append(features, featureNamed(t, arg.Key))
			}
		}
		p = greeted(b, features...)
		c.peers[d.Cmd] = p
	}
	p.t = t
	require.NoError(t, p.conn.SetDeadline(time.Now().Add(testTimeout)))
	var out strings.Builder
	for line := range strings.Lines(d.Input) {
		line = strings.TrimSpace(line)
		answers := ""
		if key, ok := strings.CutPrefix(line, "unlocked "); ok {
			eventually(t, "the lock ends", func() bool {
				answers = c.exchange(p, "GET "+key)
				return !strings.Contains(answers, "cas=locked")
			})
		} else {
			answers = c.exchange(p, line)
		}
		out.WriteString(answers)
	}
	return out.String()
}

func featureNamed(t *testing.T, name string) mcbp.Feature {
	for f := range mcbp.Feature(64) {
		if strings.HasPrefix(f.String(), name+" ") {
			return f
		}
	}
	require.Fail(t, "no such feature", name)
	return 0
}

// exchange sends a request, and a NOOP whose answer shows that nothing more will come.
func (c *conversation) exchange(p *peer, line string) string {
	last := mcbp.Opaque{0xff}
	frames := (&mcbp.Packet{Opcode: mcbp.OpNoop, Opaque: last}).Append(c.request(p.t, line))
	_, _ = p.conn.Write(frames) // if it fails, the connection is closed, which the answer shows
	var out strings.Builder
	for {
		f, err := p.read()
		if err != nil {
			return out.String() + "closed\n"
		}
		switch {
		case !f.IsResponse(): // of a stream
		case f.Opaque() != last:
			out.WriteString(c.describe(f) + "\n")
		case out.Len() == 0:
			return "no answer\n"
		default:
			return out.String()
		}
	}
}

func (c *conversation) request(t *testing.T, line string) mcbp.Frame {
	words := strings.Fields(line)
	p := &mcbp.Packet{Opcode: opcodeNamed(t, words[0]), VBucket: 3}
	if p.Opcode == mcbp.OpDCPOpen || p.Opcode == mcbp.OpDCPControl { // for the connection
		p.VBucket = 0
	}
	p.Extras = defaultExtras(p.Opcode)
	number := func(text string, bits int) uint64 {
		n, err := strconv.ParseUint(text, 0, bits)
		require.NoError(t, err, line)
		return n
	}
	digits := func(text string) []byte {
		b, err := hex.DecodeString(text)
		require.NoError(t, err, line)
		return b
	}
	for _, word := range words[1:] {
		key, value, named := strings.Cut(word, "=")
		switch {
		case word == "scan":
			p.Extras = c.scan
		case !named:
			p.Key = []byte(word)
		case key == "scan":
			p.Extras = slices.Clone(c.scan)
			for limit := range strings.SplitSeq(value, ",") {
				p.Extras = binary.BigEndian.AppendUint32(p.Extras, uint32(number(limit, 32)))
			}
		case key == "vb":
			p.VBucket = uint16(number(value, 16))
		case key == "cas" && value[0] >= 'a':
			p.CAS = c.cas[value[0]-'a']
		case key == "cas":
			p.CAS = number(value, 64)
		case key == "datatype":
			p.Datatype = mcbp.Datatype(number(value, 8))
		case key == "frames":
			p.Magic, p.FramingExtras = mcbp.MagicFramingRequest, digits(value)
		case key == "extras":
			p.Extras = digits(value)
		case key == "flags":
			binary.BigEndian.PutUint32(p.Extras[flagsAt(p.Opcode):], uint32(number(value, 32)))
		case key == "expiry":
			binary.BigEndian.PutUint32(p.Extras[len(p.Extras)-4:], uint32(number(value, 32)))
		case key == "key":
			p.Key = digits(value)
		case key == "value":
			p.Value = []byte(strings.ReplaceAll(value, "UUID", c.uuid))
		case key == "hex":
			p.Value = digits(value)
		case key == "size":
			p.Value = make([]byte, number(value, 32))
		default:
			require.Fail(t, "unknown option", word)
		}
	}
	return p.Frame()
}

func opcodeNamed(t *testing.T, name string) mcbp.Opcode {
	if n, err := strconv.ParseUint(name, 0, 8); err == nil {
		return mcbp.Opcode(n)
	}
	for op := range mcbp.Opcode(math.MaxUint8) {
		if op.String() == name {
			return op
		}
	}
	require.Fail(t, "no such opcode", name)
	return 0
}

// defaultExtras are valid extras of a command, all zero.
func defaultExtras(op mcbp.Opcode) []byte {
	switch op {
	case mcbp.OpSet, mcbp.OpSetQ, mcbp.OpAdd, mcbp.OpAddQ, mcbp.OpReplace, mcbp.OpReplaceQ:
		return make([]byte, 8)
	case mcbp.OpIncrement, mcbp.OpIncrementQ, mcbp.OpDecrement, mcbp.OpDecrementQ:
		return make([]byte, 20)
	case mcbp.OpTouch, mcbp.OpGetAndTouch, mcbp.OpGetAndTouchQ, mcbp.OpDCPAddStream:
		return make([]byte, 4)
	case mcbp.OpDCPOpen:
		return make([]byte, 8)
	case mcbp.OpDCPStreamReq:
		extras := make([]byte, 48)
		binary.BigEndian.PutUint64(extras[16:], mcbp.EndSeqnoForever)
		return extras
	}
	return nil
}

// flagsAt is where the flags are in the extras of a command.
func flagsAt(op mcbp.Opcode) int {
	if op == mcbp.OpDCPOpen {
		return 4
	}
	return 0
}

// describe describes an answer. A refusal may have a text for people, which differs.
func (c *conversation) describe(f mcbp.Frame) string {
	var out strings.Builder
	fmt.Fprintf(&out, "%v: %v", f.Opcode(), f.Status())
	switch {
	case f.Opcode() == mcbp.OpRangeScanContinue && f.ExtrasLen() == 4:
		return out.String() + describeScan(f)
	case f.Status() != mcbp.StatusSuccess:
		return out.String()
	case f.Opcode() == mcbp.OpRangeScanCreate:
		c.scan = f.Value()
		return out.String()
	}
	if f.Datatype() != 0 {
		fmt.Fprintf(&out, " %v", f.Datatype())
	}
	if len(f.Key()) > 0 {
		fmt.Fprintf(&out, " key=%q", f.Key())
	}
	out.WriteString(describeExtras(f.Opcode(), f.Extras()))
	if len(f.Value()) > 100 || f.Opcode() == mcbp.OpDCPStreamReq { // a failover log is random
		fmt.Fprintf(&out, " value of %d bytes", len(f.Value()))
	} else if len(f.Value()) > 0 {
		fmt.Fprintf(&out, " %q", f.Value())
	}
	if f.CAS() != 0 {
		out.WriteString(" cas=" + c.name(f.CAS()))
	}
	return out.String()
}

func (c *conversation) name(cas uint64) string {
	if cas == math.MaxUint64 {
		return "locked"
	}
	for i, known := range c.cas {
		if known == cas {
			return string(rune('a' + i))
		}
	}
	c.cas = append(c.cas, cas)
	return string(rune('a' + len(c.cas) - 1))
}

// describeScan lists the keys in a part of a range scan, with their values if it has them.
func describeScan(f mcbp.Frame) (out string) {
	rest := f.Value()
	next := func() string {
		length, n := binary.Uvarint(rest)
		part := rest[n : n+int(length)]
		rest = rest[n+int(length):]
		return string(part)
	}
	for len(rest) > 0 {
		if f.Extras()[3] == 0 {
			out += " " + next()
			continue
		}
		rest = rest[25:] // the metadata
		key := next()
		out += fmt.Sprintf(" %s=%q", key, next())
	}
	return out
}

func describeExtras(op mcbp.Opcode, extras []byte) (out string) {
	if op != mcbp.OpGetMeta || len(extras) < 20 {
		if strings.Trim(string(extras), "\x00") != "" {
			out = fmt.Sprintf(" extras=%x", extras)
		}
		return out
	}
	if binary.BigEndian.Uint32(extras) != 0 {
		out = " deleted"
	} else if expiry := int64(binary.BigEndian.Uint32(extras[8:])); expiry != 0 {
		out = fmt.Sprintf(" expiry=%+.0f", math.Round(float64(expiry-time.Now().Unix())/100)*100)
	}
	if flags := binary.BigEndian.Uint32(extras[4:]); flags != 0 {
		out += fmt.Sprintf(" flags=%d", flags)
	}
	if len(extras) > 20 {
		out += fmt.Sprintf(" datatype=%d", extras[20])
	}
	return out
}
