package faults

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

const vbuckets = 4

// These are the buckets of a story that declares none. filesBucket builds new copies from files.
const firstBucket, filesBucket = "orders", "stock"

// bucket is a bucket of the simulated cluster.
type bucket struct {
	rebalance.BucketConfig
	// full is the percentage of the quota that documents take on an average node at the start.
	full int
}

// parseBucket reads a declaration such as "cache:ephemeral:full=70". These may follow the name:
//
//	ephemeral     it refuses writes when it is full
//	files         it has full eviction, and builds new copies from files
//	replicas=N    instead of the story's number
//	full=PERCENT  of the quota on an average node, but no more than [fullest] on any
func (w *world) parseBucket(declaration string) bucket {
	words := strings.Split(declaration, ":")
	b := bucket{BucketConfig: rebalance.BucketConfig{Name: words[0], VBuckets: vbuckets, Replicas: w.replicas}}
	for _, word := range words[1:] {
		var err error
		switch key, value, _ := strings.Cut(word, "="); key {
		case "ephemeral":
			b.Kind = rebalance.Ephemeral
		case "files":
			b.Eviction, b.Copy = rebalance.FullEviction, rebalance.CopyFiles
		case "replicas":
			b.Replicas, err = strconv.Atoi(value)
		case "full":
			b.full, err = strconv.Atoi(value)
			if b.QuotaBytes = 4 << 20; *program != "" { // a real engine needs megabytes for an empty bucket
				b.QuotaBytes = 100 << 20
			}
		default:
			err = fmt.Errorf("unknown property %q", key)
		}
		require.NoError(w.t, err, "bucket %q", declaration)
	}
	return b
}

// declareBuckets must be called before a manager starts, whose listeners read the list.
func (w *world) declareBuckets() {
	declared := w.declared
	switch {
	case declared != nil:
	case w.onlyDCP:
		declared = []string{firstBucket, filesBucket}
	default:
		declared = []string{firstBucket, filesBucket + ":files"}
	}
	for _, declaration := range declared {
		w.buckets = append(w.buckets, w.parseBucket(declaration))
	}
}

func (w *world) createBuckets() {
	for _, b := range w.buckets {
		require.NoError(w.t, w.manager.CreateBucket(w.t.Context(), b.BucketConfig))
		if b.full > 0 {
			w.fill(b)
		}
	}
}

// fullest is the percentage of a quota that leaves room for the clients of a story. With so few
// vbuckets, one node may have twice as many copies as another.
const fullest = 80

// fill writes documents that the ledger doesn't follow, and that engines can't compress.
func (w *world) fill(b bucket) {
	const documents = 32 // per vbucket
	copies, total, most := map[string]int{}, 0, 0
	for _, at := range vbucketsOf(b.Name) {
		for _, node := range w.chainOf(at).Members() {
			copies[node]++
			total, most = total+1, max(most, copies[node])
		}
	}
	percent := int(b.QuotaBytes / 100)
	value := make([]byte, min(b.full*percent*(w.nodes-w.spares)/total, fullest*percent/most)/documents)
	_, err := rand.NewChaCha8([32]byte{}).Read(value)
	require.NoError(w.t, err)
	c := w.newClient()
	defer c.close()
	for i := range documents {
		for _, at := range vbucketsOf(b.Name) {
			set := &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: at.vb, Extras: make([]byte, 8), Key: fmt.Append(nil, "filler-", i), Value: value}
			within(time.Minute, func() bool { // a real engine refuses writes while its checkpoints are full
				_, err = c.do(at, set)
				return err == nil
			})
			require.NoError(w.t, err, "filling %v", at)
		}
	}
}

func vbucketsOf(bucket string) (all []vbucket) {
	for vb := range uint16(vbuckets) {
		all = append(all, vbucket{bucket, vb})
	}
	return all
}

// allVBuckets alternates between the buckets, so that writers do too.
func (w *world) allVBuckets() (all []vbucket) {
	for vb := range uint16(vbuckets) {
		for _, b := range w.buckets {
			all = append(all, vbucket{b.Name, vb})
		}
	}
	return all
}

// describeBuckets has a line for each bucket, with the service that clients get.
func (w *world) describeBuckets() string {
	var lines []string
	for _, b := range w.buckets {
		all := vbucketsOf(b.Name)
		share := func(try func(*client, vbucket) bool) string {
			switch len(w.failing(all, 0, try)) {
			case 0:
				return "all"
			case len(all):
				return "no"
			}
			return "some"
		}
		line := fmt.Sprintf("%s: %s reads, %s durable writes", b.Name, share((*client).reads), share((*client).writesDurably))
		if slices.ContainsFunc(w.status().Buckets, func(s rebalance.BucketStatus) bool { return s.Name == b.Name && len(s.Losses) > 0 }) {
			line += ", a possible loss"
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n")
}
