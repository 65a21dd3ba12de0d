package kv

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Since version 8.0, an engine can download a vbucket's file from another engine. The file is
// called a snapshot, both on the node that serves it and on the node that has downloaded it. These
// file snapshots are unrelated to DCP snapshots.

// SnapshotStatus is the state of a vbucket's file snapshot on a node.
type SnapshotStatus string

// The states of a file snapshot.
const (
	SnapshotNone SnapshotStatus = "none"
	// SnapshotRunning means that the node is downloading the snapshot. A download can't be
	// cancelled, and must not be released.
	SnapshotRunning SnapshotStatus = "running"
	// SnapshotAvailable means that the files are complete.
	SnapshotAvailable SnapshotStatus = "available"
	// SnapshotIncomplete means that the node was stopped during a download.
	SnapshotIncomplete SnapshotStatus = "incomplete"
	SnapshotFailed     SnapshotStatus = "failed"
)

// Snapshot describes a vbucket's file snapshot on a node.
type Snapshot struct {
	Status SnapshotStatus
	// Bytes is the size of the files, once they have been downloaded.
	Bytes uint64
	// Reason is the node's explanation of a failed download.
	Reason string
	// Encrypted means that the files can only be read with the keys of the node that wrote them.
	Encrypted bool
}

// SnapshotStatus returns the state of a vbucket's file snapshot. It is cheap enough for polling.
func (c *Client) SnapshotStatus(ctx context.Context, vb uint16) (status SnapshotStatus, err error) {
	group := "snapshot-status " + strconv.Itoa(int(vb))
	err = c.vbStats(ctx, group, 0, func(_ uint16, _, value string) error {
		status = SnapshotStatus(value)
		return nil
	})
	if err == nil && status == "" {
		err = missingStat(group, nil, "status")
	}
	return status, err
}

// Snapshots returns the file snapshots of the selected bucket by vbucket, including running and
// failed downloads.
func (c *Client) Snapshots(ctx context.Context) (map[uint16]Snapshot, error) {
	all := map[uint16]Snapshot{}
	err := c.vbStats(ctx, "snapshot-details", 0, func(vb uint16, name, value string) (err error) {
		snapshot := all[vb]
		switch name {
		case "size":
			var size uint64
			size, err = parseNumber(value)
			snapshot.Bytes += size
		case "download":
			var download struct{ Error string }
			err = json.Unmarshal([]byte(value), &download)
			snapshot.Reason = download.Error
		default:
			snapshot.Encrypted = snapshot.Encrypted || strings.HasPrefix(name, "dek")
		}
		all[vb] = snapshot
		return err
	})
	if err != nil {
		return nil, err
	}
	for vb, snapshot := range all {
		if snapshot.Status, err = c.SnapshotStatus(ctx, vb); err != nil {
			return nil, err
		}
		all[vb] = snapshot
	}
	return all, nil
}

// ReleaseSnapshot deletes a vbucket's file snapshot, if there is one. Engines never do that
// themselves: a snapshot survives restarts and the deletion of its vbucket, and would be used in
// place of a newer one.
func (c *Client) ReleaseSnapshot(ctx context.Context, vb uint16) error {
	_, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpReleaseSnapshot, VBucket: vb})
	// The engine reports an internal error if the snapshot's files are already gone.
	if errors.Is(err, mcbp.StatusKeyNotFound) || errors.Is(err, mcbp.StatusInternalError) {
		return nil
	}
	return err
}

// CheckDownload returns why [Client.DownloadSnapshot] would be refused on this connection, or nil.
func (c *Client) CheckDownload() error { return c.noDownload }

// checkDownload returns an error if the node must not be asked to log in to other nodes for a
// download.
func (e *Endpoint) checkDownload() error {
	switch files := e.EngineTLS; {
	case e.isEncrypted() && (files.CA == "" || files.Certificate == "" || files.Key == ""):
		return errors.New("the engine needs certificates to connect to other engines, and their location on its disk is unknown")
	case !e.isEncrypted() && !e.AllowPlainAuth && e.Credentials.Password != "":
		return errors.New("the request for a download contains a password, which needs TLS or allow_plain_auth")
	}
	return nil
}

// fsyncInterval is how many bytes of a download the node writes between two fsyncs. The default of
// 50 MiB delays clients' reads, and 0 crashes the engine.
const fsyncInterval = 2 << 20

// DownloadSnapshot makes the node download a vbucket's files from the active copy at source, for
// the bucket that was given to [Connect]. It returns at once, even if the download will fail; see
// [Client.SnapshotStatus].
//
// The node logs in with source.Credentials. That user needs the Administrator privilege on both
// nodes.
//
// Each download occupies one of the node's AuxIO threads. Leave a thread free to serve other nodes'
// downloads, or the engines can deadlock.
func (c *Client) DownloadSnapshot(ctx context.Context, vb uint16, source Endpoint) error {
	if c.noDownload != nil {
		return c.noDownload
	}
	if err := source.Validate(); err != nil {
		return err
	}
	host, port, _ := net.SplitHostPort(source.Addr) // it is valid
	order := map[string]any{"host": host, "bucket": c.bucket, "fsync_interval": fsyncInterval}
	order["port"], _ = strconv.Atoi(port)
	if source.isEncrypted() {
		order["tls"] = map[string]string{"ca_store": c.engineTLS.CA, "cert": c.engineTLS.Certificate, "key": c.engineTLS.Key}
	}
	if who := source.Credentials; who.User != "" {
		mechanism, err := source.downloadMechanism()
		if err != nil {
			return err
		}
		order["sasl"] = map[string]any{"mechanism": mechanism, "username": who.User, "password": who.Password}
	}
	value, err := json.Marshal(order)
	if err != nil {
		return fmt.Errorf("%v: %w", mcbp.OpDownloadSnapshot, err)
	}
	_, err = c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpDownloadSnapshot, VBucket: vb, Datatype: mcbp.DatatypeJSON, Value: value})
	return err
}

// downloadMechanism chooses how one engine logs in to another. TLS doesn't make PLAIN safe here,
// because a downloading engine doesn't verify the certificate of its source.
func (e *Endpoint) downloadMechanism() (Mechanism, error) {
	switch i := slices.IndexFunc(e.Mechanisms, func(m Mechanism) bool { return m != Plain }); {
	case len(e.Mechanisms) == 0:
		return ScramSHA512, nil
	case i >= 0:
		return e.Mechanisms[i], nil
	case e.AllowPlainAuth:
		return Plain, nil
	}
	return "", ErrPlainRefused
}

// LoadSnapshot creates a replica of a vbucket from its downloaded files. The node must not have the
// vbucket yet. Only use it with a bucket that has full eviction: otherwise clients don't find the
// documents until the node restarts.
func (c *Client) LoadSnapshot(ctx context.Context, vb uint16) error {
	status, err := c.SnapshotStatus(ctx, vb)
	if err != nil {
		return err
	}
	if status != SnapshotAvailable { // engines would also accept a part of the file
		return fmt.Errorf("the snapshot of vb %d can't be loaded, because its status is %q", vb, status)
	}
	_, err = c.request(ctx, &mcbp.Packet{
		Opcode: mcbp.OpSetVBucket, VBucket: vb, Extras: []byte{byte(mcbp.VBucketReplica)},
		Datatype: mcbp.DatatypeJSON, Value: []byte(`{"use_snapshot":"fbr"}`),
	})
	return err
}
