package advice

// LimitOtherCollections is for a bucket whose default collection outlives the bucket's maximum TTL.
func LimitOtherCollections(bucket string) Advice {
	return Advice{
		"Give the other collections limits of their own, and then remove the bucket's",
		command("buckets edit", bucket, "--max-ttl", "none"),
	}
}
