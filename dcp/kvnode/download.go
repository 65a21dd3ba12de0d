package kvnode

import (
	"context"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file downloads a vbucket's file snapshot from another node. A file snapshot is a copy of the
// vbucket's persisted data, unrelated to DCP snapshots. As in real engines, a download has no
// timeout and can't be cancelled.

// downloadOrder is the value of DOWNLOAD_SNAPSHOT.
type downloadOrder struct {
	Host          string
	Port          uint16
	Bucket        string
	FsyncInterval *uint64 `json:"fsync_interval"`
	SASL          *downloadLogin
	TLS           *struct {
		Cert, Key string
		CA        string `json:"ca_store"`
	}
}

type downloadLogin struct{ Mechanism, Username, Password string }

// Format keeps the password out of formatted output.
func (l downloadLogin) Format(f fmt.State, _ rune) { fmt.Fprint(f, l.Username) }

var (
	errRunning  = errors.New("the download is running")
	errChecksum = errors.New("the file's SHA-512 does not match")
)

// downloadAttempts is how many times a file is fetched if it arrives damaged.
const downloadAttempts = 5

// downloadSnapshot answers DOWNLOAD_SNAPSHOT at once. It refuses an fsync_interval of 0, with which
// an engine would crash.
func (c *conn) downloadSnapshot(b *bucket, f mcbp.Frame) *mcbp.Packet {
	var order downloadOrder
	if json.Unmarshal(f.Value(), &order) != nil || (order.FsyncInterval != nil && *order.FsyncInterval == 0) {
		return c.answer(f, mcbp.StatusInvalid)
	}
	s, vb := &b.snapshots, f.VBucket()
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := s.downloads[vb]; last != nil && errors.Is(*last, errRunning) {
		return c.answer(f, mcbp.StatusKeyExists)
	}
	if s.downloads == nil {
		s.downloads, s.writing = map[uint16]*error{}, map[uint16]int{}
	}
	outcome, halted := new(errRunning), c.node.halted
	s.downloads[vb] = outcome
	c.node.wg.Go(func() {
		err := b.download(vb, &order, halted)
		s.mu.Lock()
		defer s.mu.Unlock()
		*outcome = err
	})
	return c.answer(f, mcbp.StatusSuccess)
}

// download runs until it has the file, fails, or the node goes down.
func (b *bucket) download(vb uint16, order *downloadOrder, halted <-chan struct{}) error {
	n := b.node
	select {
	case n.aux <- struct{}{}:
		defer func() { <-n.aux }()
	case <-halted:
		return errDown
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	n.wg.Go(func() {
		select {
		case <-halted:
			cancel()
		case <-ctx.Done():
		}
	})
	socket, err := n.opts.Dial(ctx, "tcp", net.JoinHostPort(order.Host, strconv.Itoa(int(order.Port))))
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = socket.Close() }) // its content is no longer needed
	from := &source{socket}
	if err := from.open(order); err != nil {
		return err
	}
	b.snapshots.mu.Lock()
	_, stored := b.snapshot(vb)
	b.snapshots.mu.Unlock()
	if stored {
		return nil
	}
	var m snapshotManifest
	text, err := from.ask(&mcbp.Packet{Opcode: mcbp.OpPrepareSnapshot, VBucket: vb})
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, &m); err != nil || m.VB != vb || len(m.Files) != 1 || m.Files[0].Size > b.quota.Load() {
		return fmt.Errorf("the snapshot is not one file that fits into the bucket's quota: %.200q", text)
	}
	return b.receive(from, m, halted)
}

// receive stores a snapshot. If the node goes down meanwhile, the part that has arrived
// stays on disk.
func (b *bucket) receive(from *source, m snapshotManifest, halted <-chan struct{}) (err error) {
	s := &b.snapshots
	s.mu.Lock()
	s.writing[m.VB]++
	s.mu.Unlock()
	for range downloadAttempts {
		if err = b.receiveFile(from, m, halted); !errors.Is(err, errChecksum) {
			break
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writing[m.VB]--
	if err != nil && !isClosed(halted) {
		err = errors.Join(err, b.removeSnapshot(m.VB))
	}
	return err
}

func (b *bucket) receiveFile(from *source, m snapshotManifest, halted <-chan struct{}) (err error) {
	file, err := b.beginSnapshot(m)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	wanted, sum := m.Files[0], sha512.New()
	for offset := int64(0); offset < wanted.Size; {
		part, err := from.ask(&mcbp.Packet{
			Opcode: mcbp.OpGetFileFragment, Key: []byte(m.UUID), Datatype: mcbp.DatatypeJSON,
			Value: mustMarshal(fragment{ID: wanted.ID, Offset: offset, Length: min(wanted.Size-offset, maxFragment)}),
		})
		if err == nil && len(part) == 0 {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return err
		}
		b.node.waitResumed(halted)
		if !b.node.limiter.wait(int64(len(part)), halted) {
			return errDown
		}
		if _, err := io.MultiWriter(file, sum).Write(part); err != nil {
			return err
		}
		offset += int64(len(part))
		b.snapshots.read.Add(uint64(len(part)))
	}
	if hex.EncodeToString(sum.Sum(nil)) != wanted.SHA512 {
		return errChecksum
	}
	return nil
}

// source is a connection to the node that has a snapshot.
type source struct{ net.Conn }

// open encrypts the connection, logs in and selects the bucket.
func (s *source) open(order *downloadOrder) error {
	if files := order.TLS; files != nil {
		own, err := tls.LoadX509KeyPair(files.Cert, files.Key)
		authorities, unreadable := os.ReadFile(files.CA)
		if err = errors.Join(err, unreadable); err != nil {
			return err
		}
		config := &tls.Config{
			Certificates: []tls.Certificate{own}, RootCAs: x509.NewCertPool(), ServerName: order.Host, MinVersion: tls.VersionTLS12,
		}
		config.RootCAs.AppendCertsFromPEM(authorities)
		s.Conn = tls.Client(s.Conn, config)
	}
	if order.SASL != nil {
		if err := s.logIn(order.SASL); err != nil {
			return err
		}
	}
	features := mcbp.AppendFeatures(nil, []mcbp.Feature{mcbp.FeatureXerror, mcbp.FeatureJSON})
	if _, err := s.ask(&mcbp.Packet{Opcode: mcbp.OpHello, Key: []byte("fbr"), Value: features}); err != nil {
		return err
	}
	_, err := s.ask(&mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: []byte(order.Bucket)})
	return err
}

func (s *source) logIn(as *downloadLogin) error {
	p := &mcbp.Packet{Opcode: mcbp.OpSASLAuth, Key: []byte(as.Mechanism)}
	i := slices.IndexFunc(scramMechanisms, func(m scramMechanism) bool { return m.name == as.Mechanism })
	if as.Mechanism == mechPlain {
		p.Value = []byte("\x00" + as.Username + "\x00" + as.Password)
		_, err := s.ask(p)
		return err
	} else if i < 0 {
		return fmt.Errorf("unknown mechanism %.40q", as.Mechanism)
	}
	client, err := scramMechanisms[i].server.NewClientUnprepped(as.Username, as.Password, "")
	if err != nil {
		return err
	}
	conversation := client.WithMinIterations(1).NewConversation()
	for challenge := []byte(nil); ; p.Opcode = mcbp.OpSASLStep {
		message, err := conversation.Step(string(challenge))
		if err != nil || conversation.Done() {
			return err
		}
		p.Value = []byte(message)
		if challenge, err = s.ask(p); err != nil {
			return err
		}
	}
}

// ask sends a request, and returns the value of its answer.
func (s *source) ask(p *mcbp.Packet) ([]byte, error) {
	answer := make(mcbp.Frame, mcbp.HeaderLen)
	if _, err := s.Write(p.Frame()); err != nil {
		return nil, err
	}
	if _, err := io.ReadFull(s, answer); err != nil {
		return nil, err
	}
	size, err := mcbp.FrameLen(answer, maxFragment)
	if err != nil {
		return nil, err
	}
	answer = slices.Grow(answer, size-mcbp.HeaderLen)[:size]
	if _, err := io.ReadFull(s, answer[mcbp.HeaderLen:]); err != nil {
		return nil, err
	}
	if status := answer.Status(); status != mcbp.StatusSuccess && status != mcbp.StatusAuthContinue {
		return nil, fmt.Errorf("%v: %w", p.Opcode, status)
	}
	return answer.Value(), nil
}
