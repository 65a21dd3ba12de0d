package advice

// LimitOtherCollections is the advice for a bucket whose maximum TTL is lower than that of its
// default collection. A newly built copy of a vbucket would apply the bucket's maximum to that
// collection's documents, and so expire them too early.
func LimitOtherCollections(bucket string) Advice {
	return Advice{
		"Give the other collections limits of their own, and then remove the bucket's",
		With(command("buckets edit", bucket), Flag("--max-ttl", "none")),
	}
}
