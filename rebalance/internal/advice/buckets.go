package advice

import "strconv"

// Buckets formats one or more bucket names for use in a sentence.
func Buckets(names []string) string {
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = strconv.Quote(name)
	}
	if len(names) == 1 {
		return "bucket " + quoted[0]
	}
	return "buckets " + And(quoted)
}

// QuotaForReplicas is for a bucket whose missing replicas don't fit into its quota.
func QuotaForReplicas(bucket string, bytes int64) Advice {
	return Advice{
		"To make room for the missing replicas, add a node, or raise the quota if the machines have the memory",
		With(command("buckets edit", bucket), Flag("--quota", strconv.FormatInt(bytes>>20, 10)+"MiB")),
	}
}
