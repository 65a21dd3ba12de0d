package advice

import "strconv"

// Buckets names one or more buckets in a sentence.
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
