package advice

// LimitOtherCollections is the advice for a bucket whose default collection has a higher maximum
// TTL than the bucket itself. New copies would expire that collection's documents too early.
func LimitOtherCollections(bucket string) Advice {
	return Advice{
		"Give the other collections limits of their own, and then remove the bucket's",
		command("buckets edit", bucket, "--max-ttl", "none"),
	}
}
