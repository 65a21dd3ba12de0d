package findings

// Reload makes the next call read a bucket's findings from the store again. Call it after the
// stored record has been replaced with a newer one from the agents.
func (r *Records) Reload(bucket string) { r.buckets.Delete(bucket) }
