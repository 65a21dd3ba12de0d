package interop

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	control "github.com/shearpin/shearpin/rebalance/client"
)

var (
	compareDocuments = flag.Int("compare.documents", 2000, "the documents in each vbucket that is compared while the shop works")
	compareTimes     = flag.Int("compare.times", 4, "how often each kind of bucket is compared")
	comparePlanted   = flag.Int("compare.planted", 2, "how many differences are planted in each kind of bucket")
)

// comparedShop has one vbucket in each bucket, which therefore gets all of an application's load.
type comparedShop struct {
	*shop
	api *control.Client
}

// A large sample needs spare CPU. Engines run backfills at the lowest priority, so readings crawl
// once the shop saturates the machine.
func TestComparisonsUnderLoadFindOnlyRealDifferences(t *testing.T) {
	n := *compareDocuments
	h := initHosts(newEmptyCluster(t), 3, 1, orderSettings(1, n)...)
	s := comparedShop{
		newShop(h, 1, map[string]int{sessionsBucket: n, queueBucket: n, ordersBucket: n}), control.NewSocketClient(h.path("c.sock")),
	}
	defer s.api.Close()
	s.expiry = outlastsTest
	s.open()
	s.awaitWork()
	for _, bucket := range shopBuckets {
		equal := s.compareIntact(bucket)
		assert.Greater(t, equal, *compareTimes/2, "most comparisons of %s must come to a result", bucket)
		found := 0
		for i := range *comparePlanted {
			if s.findsPlanted(bucket, fmt.Sprint("planted-", i)) {
				found++
			}
		}
		t.Logf("%s: equal in %d of %d comparisons; %d of %d planted differences found",
			bucket, equal, *compareTimes, found, *comparePlanted)
	}

	// An active without a replica is still read, to see whether it is readable.
	s.begin(episode{kind: replacing})
	s.must("failover", s.engines[s.replicaOf(queueBucket)].name, "--graceful")
	s.compareIntact(queueBucket)
	s.audit()
}

func (s comparedShop) verify(bucket string, request rebalance.VerifyRequest) *rebalance.VerifyReport {
	report, err := s.api.Verify(s.t.Context(), bucket, request)
	require.NoError(s.t, err)
	return report
}

// compareIntact fails on any finding, and returns how often the copies were shown to be equal.
func (s comparedShop) compareIntact(bucket string) (equal int) {
	var total, longest time.Duration
	read := 0
	for i := range *compareTimes {
		report := s.verify(bucket, rebalance.VerifyRequest{Documents: true, Values: i%2 == 1})
		took := report.Ended.Sub(report.Started)
		total, longest, read = total+took, max(longest, took), read+report.DocumentsRead
		if done := i + 1; done%10 == 0 || done == *compareTimes {
			s.t.Logf("%s: %d comparisons have read %d versions in %.0f s; the longest took %.1f s",
				bucket, done, read, total.Seconds(), longest.Seconds())
		}
		if report.Equal {
			equal++
		}
		for _, d := range report.Differences {
			switch d.Kind {
			case rebalance.DiffersMissing:
			case rebalance.NotCompared:
				s.t.Logf("%s: %s", bucket, d.Text)
			default:
				s.failf("false finding in "+bucket, "%+v", d)
			}
		}
	}
	return equal
}

func (s comparedShop) replicaOf(bucket string) int {
	m, err := s.api.Map(s.t.Context(), bucket)
	require.NoError(s.t, err)
	return slices.IndexFunc(s.engines, func(p *process) bool { return p.name == m[0][1] })
}

func (s comparedShop) awaitEqual(bucket string, request rebalance.VerifyRequest) {
	s.eventually("the copies of "+bucket+" are equal", func() error {
		if report := s.verify(bucket, request); !report.Equal {
			return fmt.Errorf("%+v", report.Differences)
		}
		return nil
	})
}

// findsPlanted makes one document differ, compares once, and deletes the document. A replica gets
// it under a maximum TTL that the active lacks. The shop's documents expire before that limit, so
// they stay equal.
func (s comparedShop) findsPlanted(bucket, key string) bool {
	ctx, limit := s.t.Context(), fmt.Sprint(int(2*outlastsTest/time.Second))
	data, at := s.kvClient(bucket), s.endpoint(s.replicaOf(bucket), s.clusterLogin())
	defer data.Close()
	replica, err := kv.Connect(ctx, at, bucket)
	require.NoError(s.t, err)
	defer replica.Close()
	s.eventually("a difference is planted", func() error {
		require.NoError(s.t, replica.SetParam(ctx, "max_ttl", limit))
		_, err := data.Set(ctx, key, kv.Item{Value: []byte("{}")})
		require.NoError(s.t, err)
		s.awaitEqual(bucket, rebalance.VerifyRequest{})
		stats := map[string]string{}
		require.NoError(s.t, replica.Stats(ctx, "", func(name, value string) { stats[name] = value }))
		if stats["ep_max_ttl"] != limit {
			return errors.New("the janitor has corrected the limit, perhaps before the document arrived")
		}
		return nil
	})
	require.NoError(s.t, replica.SetParam(ctx, "max_ttl", "0"))

	differences := s.verify(bucket, rebalance.VerifyRequest{Documents: true}).Differences
	require.NoError(s.t, data.Delete(ctx, key, 0))
	s.awaitEqual(bucket, rebalance.VerifyRequest{Documents: true})
	return assert.True(s.t, slices.ContainsFunc(differences, func(d rebalance.ReplicaDifference) bool {
		return d.Replica == at.Node && d.Kind == rebalance.DiffersExpiry && d.Documents == 1
	}), "only %s differs in %s, but the comparison has found %+v", key, bucket, differences)
}
