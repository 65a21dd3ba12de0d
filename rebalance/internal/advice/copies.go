package advice

import (
	"cmp"
	"strings"
)

// ShowDifferences is for vbuckets whose copies have different documents.
func ShowDifferences(bucket string, vbuckets []string) Advice {
	return Advice{"See how they differ", command("verify", bucket, "--documents", "--vbuckets", strings.Join(vbuckets, ","))}
}

// KeepCopy is the step after [ShowDifferences]. node has the latest expiries, or is empty if it is
// not known which copy is right.
func KeepCopy(bucket, node string, vbuckets []string) Advice {
	text := "Any of the copies may be the right one. Choose which to keep"
	if node != "" {
		text = "A maximum TTL has shortened expiries, and " + node + " has the latest ones. Rebuild the other copies from it"
	}
	return Advice{text, command("keep-copy", bucket, cmp.Or(node, "NODE"), "--vbuckets", strings.Join(vbuckets, ","))}
}
