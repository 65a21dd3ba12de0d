package workercmd

import "github.com/shearpin/shearpin/dcp/kv"

// ReleaseFiles deletes the node's file snapshot of a vbucket, if it has one. It fails while the
// node is downloading that snapshot.
type ReleaseFiles struct {
	Token
	VB uint16 `json:"vb"`
	// If MaxBytes isn't 0, the command also checks whether another node could download the
	// vbucket's data file from this node. It fails if that file is larger than MaxBytes, or is
	// unfit to be copied for another reason.
	MaxBytes uint64 `json:"max_bytes,omitempty"`
}

// DownloadFiles makes the node download a fresh snapshot of a vbucket from Producer, and is
// answered with [Download]. If the node already has as many downloads as it can take, the answer is
// [DownloadQueued] after a second, and nothing has been started.
type DownloadFiles struct {
	Token
	VB       uint16 `json:"vb"`
	Producer string `json:"producer"`
}

// ReadDownload is answered with [Download] when the download has ended, or after a second.
type ReadDownload struct {
	VB uint16 `json:"vb"`
}

// LoadFiles creates a replica from a complete download.
type LoadFiles struct {
	Token
	VB uint16 `json:"vb"`
}

// Download is the state of a download.
type Download struct {
	Status kv.SnapshotStatus `json:"status"`
	// Bytes is the size of the files once they are available. Reason is why the
	// download has failed.
	Bytes  uint64 `json:"bytes,omitempty"`
	Reason string `json:"reason,omitempty"`
	// Received is the number of bytes that the node has received for all of the bucket's downloads
	// together. Engines give no sign of progress for a single download. Received is only set if the
	// worker has stopped waiting and answers that the download is still running or queued.
	Received uint64 `json:"received,omitempty"`
}

// DownloadQueued is the status of a download that has not been started, because others
// have to end first.
const DownloadQueued kv.SnapshotStatus = "queued"

func (ReleaseFiles) String() string    { return "release of its file snapshot" }
func (c DownloadFiles) String() string { return "start of the download from " + c.Producer }
func (ReadDownload) String() string    { return "the download of the files" }
func (LoadFiles) String() string       { return "loading of the files" }
