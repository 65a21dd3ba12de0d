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
	// share is the percentage that one copy of a vbucket takes then.
	share int
}

// parseBucket reads a declaration such as "cache:ephemeral:full=70". These may follow the name:
//
//	ephemeral     it refuses writes when it is full
//	files         it has full eviction, and builds new copies from files
//	small         its quota is quickly filled
//	SETTING=VALUE as in the table of settings, such as replicas=2
//	full=PERCENT  of the quota on an average node, but no more than [fullest] on any
func (w *world) parseBucket(declaration string) bucket {
	words := strings.Split(declaration, ":")
	b := bucket{Name: words[0], VBuckets: vbuckets, Replicas: w.replicas}
	for _, word := range words[1:] {
		var err error
		switch key, value, _ := strings.Cut(word, "="); key {
		case "ephemeral":
			b.Kind = rebalance.Ephemeral
		case "files":
			b.Eviction, b.Copy = rebalance.FullEviction, rebalance.CopyFiles
		case "small":
			b.QuotaBytes = 2 << 20
			if *program != "" {
				b.QuotaBytes = 16 << 20
			}
		case "full":
			b.full, err = strconv.Atoi(value)
			if b.QuotaBytes = 4 << 20; *program != "" { // a real engine needs megabytes for an empty bucket
				b.QuotaBytes = 100 << 20
			}
		default:
			err = assign(&b.BucketConfig, word)
		}
		require.NoError(w.t, err, "bucket %q", declaration)
	}
	return b
}

// declareBuckets must be called before agents and managers start.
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
		b := w.parseBucket(declaration)
		w.buckets = append(w.buckets, b)
		w.ledger.rules[b.Name] = newRules(b.BucketConfig)
	}
}

func (w *world) createBuckets() {
	for i, b := range w.buckets {
		b.AnyVBuckets = true
		b.NoReplicas = b.Replicas == 0
		require.NoError(w.t, w.manager.CreateBucket(w.t.Context(), b.BucketConfig))
		if b.full > 0 {
			w.fill(&w.buckets[i])
		}
	}
}

// fullest is the percentage of a quota that leaves room for the clients of a story. With so few
// vbuckets, one node may have twice as many copies as another.
const fullest = 80

// fill writes documents that the ledger doesn't follow, and that engines can't compress.
func (w *world) fill(b *bucket) {
	const documents = 32 // per vbucket
	copies, total, most := map[string]int{}, 0, 0
	for _, at := range vbucketsOf(b.Name) {
		for _, node := range w.chainOf(at).Members() {
			copies[node]++
			total, most = total+1, max(most, copies[node])
		}
	}
	b.share = min(b.full*(w.nodes-w.spares)/total, fullest/most)
	value := make([]byte, int(b.QuotaBytes/100)*b.share/documents)
	_, err := rand.NewChaCha8([32]byte{}).Read(value)
	require.NoError(w.t, err)
	c := w.newClient()
	defer c.close()
	for i := range documents {
		for _, at := range vbucketsOf(b.Name) {
			set := &mcbp.Packet{
				Opcode: mcbp.OpSet, VBucket: at.vb, Extras: make([]byte, 8), Key: fmt.Append(nil, "filler-", i), Value: value,
			}
			within(time.Minute, func() bool { // a real engine refuses writes while its checkpoints are full
				_, err = c.do(at, set)
				return err == nil
			})
			require.NoError(w.t, err, "filling %v", at)
		}
	}
}

// fitsOn reports whether that many nodes certainly have room for all copies.
func (b bucket) fitsOn(nodes int) bool {
	copies := vbuckets * min(b.Replicas+1, nodes)
	return (copies+nodes-1)/nodes*b.share <= fullest
}

func (w *world) bucket(name string) bucket {
	return w.buckets[slices.IndexFunc(w.buckets, func(b bucket) bool { return b.Name == name })]
}

func vbucketsOf(bucket string) (all []vbucket) {
	for vb := range uint16(vbuckets) {
		all = append(all, vbucket{bucket, vb})
	}
	return all
}

// allVBuckets alternates between the buckets, so that writers do too.
func (w *world) allVBuckets() (all []vbucket) {
	for _, b := range w.buckets {
		for vb := range uint16(b.VBuckets) {
			all = append(all, vbucket{b.Name, vb})
		}
	}
	slices.SortStableFunc(all, func(a, b vbucket) int { return int(a.vb) - int(b.vb) })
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

// randomBuckets returns an ordinary bucket, and one or two that may get in its way.
func randomBuckets(rng *rand.Rand) []string {
	declared, others := []string{firstBucket}, []string{
		"logs:replicas=0", "cache:ephemeral:replicas=0", "carts:ephemeral:replicas=1:full=70", "tokens:ephemeral",
		"archive:replicas=1:full=70", "stock:files:replicas=2", "users:replicas=1:full=20",
	}
	for _, i := range rng.Perm(len(others))[:1+rng.IntN(2)] {
		declared = append(declared, others[i])
	}
	return declared
}

// randomOutages is like [randomStory], but the buckets differ, and the cluster is left alone after
// most faults.
func randomOutages(rng *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: 3 + rng.IntN(3), replicas: 1 + rng.IntN(2), agents: rng.IntN(8) > 0, declared: randomBuckets(rng)}
	pick := func(texts ...string) string { return texts[rng.IntN(len(texts))] }
	add := func(node int, steps string) {
		story = append(story, strings.Split(strings.ReplaceAll(steps, "N", fmt.Sprint("n", node)), ", ")...)
	}
	everywhere := func(steps string) {
		for _, node := range rng.Perm(s.nodes) {
			add(node, steps)
		}
	}
	pause := func() {
		moment := fmt.Sprintf("wait %dms", 1+rng.IntN(9000))
		add(0, pick("settle", "settle", "settle", moment, moment+", stop-manager, start-manager, settle"))
	}
	if s.agents && rng.IntN(6) > 0 {
		add(0, "auto after_s=5 rebuild_after_s=1 max_nodes="+pick("1", "2", "2")+" add_back_after_s="+pick("3", "3", "-1"))
	}
	faults := [][2]string{
		{"kill N", "start N"},
		{"kill N", "start N"},
		{"kill N, kill-agent N", "start N, start-agent N"},
		{"stop N", "start N"},
		{"freeze N", "thaw N"},
		{"cut N", "join N"},
		{"kill N, fail-disk N, start N", "mend-disk N"},
	}
	if *program != "" { // a real disk has to be prepared
		faults = faults[:len(faults)-1]
	}
	order, first, second := rng.Perm(s.nodes), faults[rng.IntN(len(faults))], faults[rng.IntN(len(faults))]
	switch rng.IntN(8) {
	case 0: // all machines reboot twice, maybe with no writes in between
		add(order[0], pick("wait 1ms", "kill N, start N, settle")+", clients "+pick("on", "off"))
		for range 2 {
			add(0, pick("stop-manager", "wait 1ms"))
			everywhere("stop N, kill-agent N, wait " + pick("1ms", "1s"))
			everywhere("start N, start-agent N, start-manager, wait " + pick("1ms", "5s"))
			add(0, "wait 10s")
		}
		add(0, "clients on")
	case 1: // the power fails, and one machine stays off
		add(0, "stop-manager")
		everywhere("kill-agent N, kill N")
		for _, node := range order[1:] {
			add(node, "start N, start-agent N, start-manager, wait "+pick("1ms", "5s"))
		}
	case 2: // a node crashes during a rebalance
		add(order[1], fmt.Sprintf("start-rebalance N, wait %dms", 1+rng.IntN(600)))
		add(order[rng.IntN(2)], "kill N, "+pick("start N", "settle, start N"))
	default:
		steps := []func(){func() { add(order[0], first[1]) }, func() { add(order[1], second[0]) }}
		add(order[0], first[0])
		for _, i := range rng.Perm(2)[:rng.IntN(3)] {
			pause()
			steps[i]()
		}
	}
	add(order[0], "settle, "+pick("obey", "obey", "obey N"))
	return s, story, false
}
