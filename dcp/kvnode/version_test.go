package kvnode_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Engine versions differ in how buckets are deleted and described.
func TestVersionsDeleteAndDescribeBucketsDifferently(t *testing.T) {
	for version, want := range map[kvnode.Version]struct {
		force, json, one mcbp.Status
		iterations       string
	}{
		kvnode.Version72: {mcbp.StatusSuccess, mcbp.StatusInvalid, mcbp.StatusInvalid, "4000"},
		kvnode.Version80: {mcbp.StatusInvalid, mcbp.StatusSuccess, mcbp.StatusSuccess, "4096"},
	} {
		t.Run(version.String(), func(t *testing.T) {
			n := startNode(t, "n0", func(o *kvnode.Options) { o.Version = version })
			c := login(t, n)
			_, status := c.stats("bucket_details " + testBucket)
			assert.Equal(t, want.one, status)
			all, _ := c.stats("bucket_details")
			assert.JSONEq(t, `{"buckets":[{"name":"`+testBucket+`","state":"ready","type":"Couchbase","clients":1,
				"data_ingress_status":"Success"}]}`,
				all["bucket details"])
			assert.Regexp(t, ",i="+want.iterations+"$", saltOf(t, n, "SCRAM-SHA512", testUser))

			for value, want := range map[string]mcbp.Status{
				"force=true": want.force, `{"force":true}`: want.json, "": mcbp.StatusSuccess, "now": mcbp.StatusInvalid,
			} {
				c.ok(&mcbp.Packet{Opcode: mcbp.OpCreateBucket, Key: []byte("other"), Value: []byte("ep.so\x00max_vbuckets=4")})
				remove := &mcbp.Packet{Opcode: mcbp.OpDeleteBucket, Key: []byte("other"), Value: []byte(value)}
				assert.Equal(t, want, c.do(remove).Status(), "%q", value)
				remove.Value = nil
				c.do(remove)
			}
		})
	}
}

func TestEngineVersionsRequireDifferentPrivileges(t *testing.T) {
	for version, needed := range map[kvnode.Version]string{kvnode.Version72: "NodeManagement", kvnode.Version80: "Administrator"} {
		n := startNode(t, "n0", func(o *kvnode.Options) { o.Version, o.WithoutPrivileges = version, []string{needed} })
		quota := &mcbp.Packet{Opcode: mcbp.OpSetParam, Key: []byte("max_size"), Extras: []byte{0, 0, 0, 1}, Value: []byte("1000000")}
		refused := login(t, n).do(quota)
		assert.Equal(t, mcbp.StatusNoAccess, refused.Status(), "%v", version)
		assert.Equal(t, needed, mcbp.MissingPrivilege(refused))
	}
}
