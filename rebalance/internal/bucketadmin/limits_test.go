package bucketadmin

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestUnusualBucketSettingsComeWithWarnings(t *testing.T) {
	const (
		apart  = "JVM clients (Java, Kotlin, Scala) and other clients won't find each other's documents: "
		strict = "n1, n2: durable writes to vbuckets with 3 replicas are refused until the KV engine is restarted"
	)
	for _, c := range []struct {
		vbuckets int
		strict   []string
		limits   []string
	}{
		{vbuckets: 1},
		{vbuckets: 128},
		{vbuckets: 1024},
		{vbuckets: 32768},
		{vbuckets: 1000, limits: []string{apart + "the number of vbuckets, 1000, is not a power of two"}},
		{vbuckets: 65535, limits: []string{
			apart + "the number of vbuckets, 65535, is not a power of two", "only the first 32768 of 65535 vbuckets get documents",
		}},
		{vbuckets: 65536, limits: []string{"only the first 32768 of 65536 vbuckets get documents"}},
		{vbuckets: 1024, strict: []string{"n1", "n2"}, limits: []string{strict}},
	} {
		assert.Equal(t, c.limits, limitsOf(c.vbuckets, 3, c.strict), "%d vbuckets", c.vbuckets)
	}
}
