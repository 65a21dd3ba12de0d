package serve

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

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

// verifyLimit leaves time to send a report, even if not everything was compared.
const verifyLimit = long - 30*time.Second

var errVerifyLimit = fmt.Errorf("timed out after %v: compare fewer vbuckets at a time", verifyLimit)

// verify compares the replicas of a bucket with their actives.
func (m *Manager) verify(ctx context.Context, r *http.Request) (*rebalance.VerifyReport, error) {
	query := r.URL.Query()
	request := rebalance.VerifyRequest{}
	for field, set := range map[string]*bool{"documents": &request.Documents, "values": &request.Values} {
		word := query.Get(field)
		if word == "" {
			continue
		}
		var err error
		if *set, err = strconv.ParseBool(word); err != nil {
			return nil, &web.FieldError{Field: field, Value: strconv.Quote(word), Why: "must be true or false"}
		}
	}
	for _, word := range query["vb"] {
		vb, err := vbucketNumber(word)
		if err != nil {
			return nil, err
		}
		request.VBuckets = append(request.VBuckets, vb)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, verifyLimit, errVerifyLimit)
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
