package workercmd

// Save writes the diverged changes of one node's copies to files. The copies must be replicas with
// no incoming stream. If Tails is empty, the command only checks whether a folder is configured for
// such files.
type Save struct {
	Bucket string `json:"bucket"`
	// UUID and VBuckets describe the bucket.
	UUID     string `json:"uuid"`
	VBuckets int    `json:"vbuckets"`
	Tails    []Tail `json:"tails,omitempty"`
	// Prune asks the command to delete damaged documents instead of saving Tails. It lists active
	// copies, from which the command deletes every document that the engine can't read from disk.
	Prune []Tail `json:"prune,omitempty"`
}

// Tail identifies the changes that a diverged copy has, but its active doesn't. They are the
// changes with seqnos above From, up to and including To.
type Tail struct {
	VB uint16 `json:"vb"`
	// UUID is the newest entry of the copy's failover log.
	UUID uint64 `json:"uuid"`
	From uint64 `json:"from"`
	To   uint64 `json:"to"`
	// Open is true if the seqno [Tail].To may be in the middle of a DCP snapshot. The engine might
	// never end a stream that is requested up to such a seqno.
	Open bool `json:"open,omitempty"`
	// Whole means that the entire copy is to be saved, because an operator has decided to discard
	// it. Any parts that can't be read are then skipped.
	Whole bool `json:"whole,omitempty"`
}

// Saved is the reply to [Save]. Its Folder field says where the files were written. Folder is empty
// if the diverged changes included no documents, so that there was nothing to save.
type Saved struct {
	// Nowhere means that no folder is configured.
	Nowhere bool   `json:"nowhere,omitempty"`
	Machine string `json:"machine,omitempty"`
	Folder  string `json:"folder,omitempty"`
	Changes int    `json:"changes,omitempty"`
	// Partial means that some data couldn't be read, and is missing from the saved files.
	//
	// Pruned is the number of unreadable documents that were deleted, as requested in [Save].Prune.
	// It is nil if the agent has ignored that request.
	Partial bool `json:"partial,omitempty"`
	Pruned  *int `json:"pruned,omitempty"`
	// Keys maps each SCOPE.COLLECTION to the file that lists the keys of its pruned documents. The
	// files are in Folder.
	Keys map[string]string `json:"keys,omitempty"`
}
