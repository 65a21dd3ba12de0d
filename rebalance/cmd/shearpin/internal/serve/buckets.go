package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func (m *Manager) buckets(ctx context.Context, _ *http.Request) ([]rebalance.BucketStatus, error) {
	status, err := m.cluster.Status(ctx)
	return status.Buckets, err
}

func (m *Manager) createBucket(ctx context.Context, _ *http.Request, b client.Bucket) (client.NewBucket, error) {
	if err := checkQuota(b.QuotaBytes); err != nil {
		return client.NewBucket{}, err
	}
	wanted := settings.NewBucket(b.Name, b.Replicas, b)
	wanted.AnyVBuckets, wanted.AllowLoss = b.AnyVBuckets, b.AllowLoss
	err := m.cluster.CreateBucket(ctx, wanted)
	if errors.Is(err, store.ErrConflict) {
		err = &client.Problem{Code: client.CodeExists, Text: fmt.Sprintf("bucket %q exists", b.Name), Field: "name", Value: b.Name}
	}
	if err != nil {
		return client.NewBucket{}, err
	}
	// Ignore errors from here on: the bucket has been created.
	if stored, err := nodes.StoredBucket(ctx, m.store, b.Name); err == nil {
		b.Replicas = &stored.Replicas
	}
	limits, _ := m.cluster.BucketLimits(ctx, b.Name)
	return client.NewBucket{Bucket: b, Limits: limits}, nil
}

// checkQuota refuses a quota that is so small that its unit was probably forgotten.
func checkQuota(bytes int64) error {
	if bytes > 0 && bytes < config.MinQuota {
		return &web.FieldError{Field: "quota_bytes", Value: bytes, Why: "is too small for a bucket: it needs 1 MiB or more"}
	}
	return nil
}

// editBucket changes the settings of a bucket.
func (m *Manager) editBucket(ctx context.Context, r *http.Request, edit rebalance.BucketEdit) (rebalance.BucketChange, error) {
	if edit.QuotaBytes != nil {
		if err := checkQuota(*edit.QuotaBytes); err != nil {
			return rebalance.BucketChange{}, err
		}
	}
	return m.cluster.EditBucket(ctx, r.PathValue("name"), edit)
}

// checkBucketEdit reports what an edit would cost.
func (m *Manager) checkBucketEdit(ctx context.Context, r *http.Request, edit rebalance.BucketEdit) (rebalance.BucketChange, error) {
	if edit.QuotaBytes != nil {
		if err := checkQuota(*edit.QuotaBytes); err != nil {
			return rebalance.BucketChange{}, err
		}
	}
	return m.cluster.CheckBucketEdit(ctx, r.PathValue("name"), edit)
}

func (m *Manager) acknowledgeLosses(ctx context.Context, r *http.Request) ([]rebalance.PossibleLoss, error) {
	losses, err := m.cluster.AcknowledgeLosses(ctx, r.PathValue("name"))
	return append([]rebalance.PossibleLoss{}, losses...), err
}

// eraseBucket flushes or deletes a bucket.
func (m *Manager) eraseBucket(
	erase func(c *rebalance.Cluster, ctx context.Context, bucket string, options ...rebalance.EraseOption) (rebalance.BucketChange, error),
) jsonHandler {
	return withBody(func(ctx context.Context, r *http.Request, in client.Erase) (rebalance.BucketChange, error) {
		var options []rebalance.EraseOption
		if in.Confirm {
			options = append(options, rebalance.DiscardDocuments())
		}
		return erase(m.cluster, ctx, r.PathValue("name"), options...)
	})
}

func (m *Manager) recordBackup(ctx context.Context, r *http.Request, attempt cluster.BackupAttempt) (struct{}, error) {
	return struct{}{}, m.cluster.RecordBackup(ctx, r.PathValue("name"), attempt)
}

func (m *Manager) adopt(ctx context.Context, r *http.Request, in client.Adopt) (rebalance.BucketStatus, error) {
	return Adopt(ctx, m.cluster, r.PathValue("name"), in.Without)
}

// Adopt adopts the newest map of bucket that any node has, and returns the bucket's new status. The
// argument without lists nodes that are not queried.
func Adopt(ctx context.Context, cluster *rebalance.Cluster, bucket string, without []string) (rebalance.BucketStatus, error) {
	if err := cluster.Adopt(ctx, bucket, rebalance.AdoptWithout(without...)); err != nil {
		return rebalance.BucketStatus{}, err
	}
	status, err := cluster.Status(ctx)
	i := slices.IndexFunc(status.Buckets, func(b rebalance.BucketStatus) bool { return b.Name == bucket })
	if err != nil || i < 0 {
		return rebalance.BucketStatus{}, err
	}
	return status.Buckets[i], nil
}

func (m *Manager) ignoreBucket(ctx context.Context, r *http.Request) (struct{}, error) {
	return struct{}{}, m.cluster.IgnoreBucket(ctx, r.PathValue("name"))
}

// promote makes the requested copy of a vbucket the active.
func (m *Manager) promote(ctx context.Context, r *http.Request, in client.Promotion) (client.Promotion, error) {
	return in, m.cluster.Promote(ctx, r.PathValue("name"), in.VB, in.Node)
}

// keepCopy handles a request that chooses which copies of some vbuckets to keep. It starts
// rebuilding the other copies of those vbuckets from the chosen ones.
func (m *Manager) keepCopy(ctx context.Context, r *http.Request, in rebalance.CopyChoice) (client.Started, error) {
	return m.begin(ctx, func(ctx context.Context) (*rebalance.Run, error) {
		return m.cluster.KeepCopy(ctx, r.PathValue("name"), in)
	})
}

// promoteKept makes diverged copies active.
func (m *Manager) promoteKept(ctx context.Context, r *http.Request, in rebalance.KeptPromotion) (rebalance.Divergence, error) {
	return m.cluster.PromoteKept(ctx, r.PathValue("name"), in)
}

func (m *Manager) janitor(ctx context.Context, _ *http.Request) (client.Janitor, error) {
	report, err := m.cluster.Janitor(ctx)
	if err != nil {
		return client.Janitor{}, err
	}
	out := client.Janitor{JanitorReport: report, Problems: map[string][]string{}, Held: map[string][]rebalance.HeldVBucket{}}
	for _, b := range report.Buckets {
		addProblems(out.Problems, out.Held, b.Name, b.Errs, b.Held)
	}
	status, err := m.cluster.Status(ctx)
	for _, b := range m.missingBuckets(ctx, m.configuration.current(), status.Buckets) {
		out.Problems[b.Name] = []string{b.String()}
	}
	return out, err
}

// addProblems adds one bucket's failures to the two maps of a response, which are keyed by bucket
// name. The first map gets the text of every failure. The second also gets the details of the held
// vbuckets, which the janitor or a failover could not change safely.
func addProblems(
	problems map[string][]string, held map[string][]rebalance.HeldVBucket, bucket string, errs []error, byVB map[uint16]error,
) {
	for _, err := range errs {
		problems[bucket] = append(problems[bucket], err.Error())
	}
	for _, h := range cluster.DescribeHolds(byVB) {
		problems[bucket], held[bucket] = append(problems[bucket], h.Reason), append(held[bucket], h)
	}
}

// explain explains the vbucket with the number vb, or the one that a key belongs to.
func (m *Manager) explain(ctx context.Context, r *http.Request) (*rebalance.Explanation, error) {
	bucket, query := r.PathValue("name"), r.URL.Query()
	if query.Has("vb") == query.Has("key") {
		return nil, &web.FieldError{Field: "vb", Value: query.Get("vb"), Why: "give either vb or key"}
	}
	if query.Has("key") {
		chains, err := m.cluster.Map(ctx, bucket)
		if err != nil {
			return nil, err
		}
		key := query.Get("key")
		e, err := m.cluster.Explain(ctx, bucket, vbmap.VBucketOf(key, len(chains)))
		if e != nil {
			e.Key = key
		}
		return e, err
	}
	vb, err := vbucketNumber(query.Get("vb"))
	if err != nil {
		return nil, err
	}
	return m.cluster.Explain(ctx, bucket, vb)
}

// verifyTimeout is shorter than the request's timeout, to leave time to send a report even if the
// comparison is incomplete.
const verifyTimeout = long - 30*time.Second

var errVerifyTimeout = fmt.Errorf("timed out after %v: compare fewer vbuckets at a time", verifyTimeout)

// verify compares the replicas of a bucket with their actives.
func (m *Manager) verify(ctx context.Context, r *http.Request) (*rebalance.VerifyReport, error) {
	query := r.URL.Query()
	var request rebalance.VerifyRequest
	if err := cmp.Or(queryBool(r, "documents", &request.Documents), queryBool(r, "values", &request.Values)); err != nil {
		return nil, err
	}
	for _, word := range query["vb"] {
		vb, err := vbucketNumber(word)
		if err != nil {
			return nil, err
		}
		request.VBuckets = append(request.VBuckets, vb)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, verifyTimeout, errVerifyTimeout)
	defer cancel()
	return m.cluster.VerifyReplicas(ctx, r.PathValue("name"), request)
}

func vbucketNumber(word string) (uint16, error) {
	vb, err := strconv.ParseUint(word, 10, 16)
	if err != nil {
		return 0, &web.FieldError{Field: "vb", Value: strconv.Quote(word), Why: "must be the number of a vbucket"}
	}
	return uint16(vb), nil
}
