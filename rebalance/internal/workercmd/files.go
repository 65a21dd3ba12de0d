package workercmd

import "github.com/shearpin/shearpin/dcp/kv"

// ReleaseFiles deletes the node's file snapshot of a vbucket, if it has one. It fails while the
// node is downloading that snapshot.
type ReleaseFiles struct {
	Token
	VB uint16 `json:"vb"`
	// MaxBytes, if it isn't 0, adds a check that the vbucket can be moved off this node by copying
	// its data file. The command then fails if the file is larger than MaxBytes, or can't be copied
	// for another reason.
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

// LoadFiles creates a replica from the vbucket files that [DownloadFiles] has fetched. The download
// must have finished.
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
	// Received lets the caller see whether the node's downloads are making progress. It is the
	// total number of bytes received for all vbuckets of the bucket, because engines report no
	// progress for a single download. It is only set in replies that say that the download is still
	// running or queued.
	Received uint64 `json:"received,omitempty"`
}

// DownloadQueued is the status of a download that has not been started, because others
// have to end first.
const DownloadQueued kv.SnapshotStatus = "queued"

func (ReleaseFiles) String() string    { return "release of its file snapshot" }
func (c DownloadFiles) String() string { return "start of the download from " + c.Producer }
func (ReadDownload) String() string    { return "the download of the files" }
func (LoadFiles) String() string       { return "loading of the files" }
