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
	// Prune lists active copies that have documents which the engine can't read from disk. The
	// command deletes those documents. Agents before 1.0 ignore this field.
	Prune []Tail `json:"prune,omitempty"`
}

// Tail is the part of a copy that its active lacks: the changes after the seqno From, up to To.
type Tail struct {
	VB uint16 `json:"vb"`
	// UUID is the newest entry of the copy's failover log.
	UUID uint64 `json:"uuid"`
	From uint64 `json:"from"`
	To   uint64 `json:"to"`
	// Open means that the seqno To may be in the middle of a DCP snapshot. If a stream is requested
	// up to such a seqno, the engine might never end the stream.
	Open bool `json:"open,omitempty"`
	// Whole means that the tail is an entire copy, which an operator has decided to discard.
	// Unreadable parts are then skipped. Release 1.0 added this field.
	Whole bool `json:"whole,omitempty"`
}

// Saved is the answer to [Save]. Folder is where the files were written. It is empty if the tails
// contained no document, so that nothing had to be saved.
type Saved struct {
	// Nowhere means that no folder is configured.
	Nowhere bool   `json:"nowhere,omitempty"`
	Machine string `json:"machine,omitempty"`
	Folder  string `json:"folder,omitempty"`
	Changes int    `json:"changes,omitempty"`
	// Partial means that some parts of the copies couldn't be read, and so weren't saved. Pruned
	// counts the unreadable documents that were deleted from the copies in [Save].Prune. It is nil
	// if the agent has ignored that request. Release 1.0 added Partial and Pruned.
	Partial bool `json:"partial,omitempty"`
	Pruned  *int `json:"pruned,omitempty"`
	// Keys maps each SCOPE.COLLECTION to the file that lists the keys of its pruned documents. The
	// files are in Folder. Release 1.1 added this field.
	Keys map[string]string `json:"keys,omitempty"`
}
