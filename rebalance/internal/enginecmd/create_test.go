package enginecmd

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// fakeNode answers the few calls that creating a bucket needs.
type fakeNode struct {
	engineconn.KV
	create func() error
	warm   func() (bool, error)
	state  string
	noMap  error
	// resets counts the calls of Reset, if it is set.
	resets *int
}

func (n fakeNode) CreateBucket(context.Context, string, string) error { return n.create() }
func (n fakeNode) Warm(context.Context) (bool, error)                 { return n.warm() }
func (n fakeNode) Reset() {
	if n.resets != nil {
		*n.resets++
	}
}

func (n fakeNode) BucketState(context.Context, string) (string, error) {
	return n.state, nil
}

func (fakeNode) Stats(_ context.Context, _ string, each func(key, value string)) error {
	each("ep_max_vbuckets", "1024")
	return nil
}

func (n fakeNode) ClusterConfig(context.Context) ([]byte, error) { return []byte("map"), n.noMap }

// send executes commands on the node.
func (n fakeNode) send(ctx context.Context, _, _ string, o Order) error {
	return o.Do(ctx, Engine{KV: n, Server: func() (engineconn.KV, error) { return n, nil }})
}

// noBucket is the answer of a node without the bucket.
func noBucket() error {
	return &kv.ConnectError{Step: kv.StepSelectBucket, Err: mcbp.StatusKeyNotFound}
}

// after returns err a few times, and nil from then on.
func after(times int, err error) func() error {
	return func() error {
		if times--; times >= 0 {
			return err
		}
		return nil
	}
}

func TestCreateBucket(t *testing.T) {
	ready := func() (bool, error) { return true, nil }
	for name, test := range map[string]struct {
		node    fakeNode
		created Created
		err     error
		takes   time.Duration
	}{
		"a new one": {node: fakeNode{create: after(0, nil), warm: ready}},
		"it exists": {node: fakeNode{
			create: after(9, mcbp.StatusKeyExists), warm: ready,
		}, created: Created{Found: true, VBuckets: 1024, Map: []byte("map")}},
		"the old one is being deleted": {
			node: fakeNode{create: after(3, mcbp.StatusTemporaryFailure), warm: ready}, takes: 3 * createInterval,
		},
		"the node refuses it": {node: fakeNode{create: after(9, mcbp.StatusInvalid), warm: ready}, err: mcbp.StatusInvalid},
		"it is paused": {
			node:    fakeNode{create: after(9, mcbp.StatusKeyExists), warm: without, state: kv.BucketPaused},
			created: Created{Found: true, State: kv.BucketPaused},
		},
		"it is gone again": {node: fakeNode{create: after(0, nil), warm: without}, err: mcbp.StatusKeyNotFound},
		"it never finishes its warm-up": {
			node: fakeNode{create: after(0, nil), warm: func() (bool, error) { return false, nil }},
			err:  engineconn.ErrLoading, takes: time.Minute,
		},
		"it never tells its map": {
			node: fakeNode{create: func() error { return mcbp.StatusKeyExists }, warm: ready, noMap: mcbp.StatusTemporaryFailure},
			err:  mcbp.StatusTemporaryFailure, takes: time.Minute,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				began := time.Now()
				created, err := CreateBucket(ctx, test.node.send, "n1", Create{Bucket: "orders"})
				require.ErrorIs(t, err, test.err)
				assert.Equal(t, test.takes, time.Since(began))
				if err == nil {
					assert.Equal(t, test.created, created)
				}
			})
		})
	}
}

// A connection that selects the bucket before it exists is refused, and would then back off.
func TestNewBucketIsUsableWithoutBackoff(t *testing.T) {
	for want, create := range map[int]error{1: nil, 0: mcbp.StatusKeyExists} {
		resets := 0
		node := fakeNode{create: func() error { return create }, warm: func() (bool, error) { return true, nil }, resets: &resets}
		_, err := CreateBucket(t.Context(), node.send, "n1", Create{Bucket: "orders"})
		require.NoError(t, err)
		assert.Equal(t, want, resets)
	}
}

func without() (bool, error) { return false, noBucket() }

// Agents answer a little before the time is up, so the last request is always cut off.
func TestASlowWarmUpIsNotReportedAsAnUnresponsiveNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := fakeNode{create: after(0, nil), warm: func() (bool, error) { return false, nil }}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := CreateBucket(ctx, func(ctx context.Context, _, _ string, o Order) error {
			if end, _ := ctx.Deadline(); time.Until(end) < createTimeout {
				<-ctx.Done()
				return context.Cause(ctx)
			}
			return node.send(ctx, "n1", "orders", o)
		}, "n1", Create{Bucket: "orders"})
		require.ErrorIs(t, err, engineconn.ErrLoading)
	})
}

// An engine answers "not stored" for any failure. It prints the reason, which may take a moment.
func TestTheReasonForARefusedBucketComesFromTheEnginesLog(t *testing.T) {
	const (
		printed = `Failed to create bucket {"bucket":"orders","error":"unknown file version"}`
		by76    = "29: Failed to create bucket [orders]: unknown file version"
		refused = "CREATE_BUCKET vb 0: not stored (0x05): "
		unknown = "the engine could not create the bucket, and its log says why"
	)
	for name, test := range map[string]struct {
		bucket, output, want string
		line                 string
		age                  time.Duration
		remote               bool
	}{
		"it is printed":                   {bucket: "orders", want: printed},
		"it is of another bucket":         {bucket: "order", want: unknown},
		"7.6 prints it":                   {bucket: "orders", line: by76, want: by76},
		"7.6 prints it of another bucket": {bucket: "order", line: by76, want: unknown},
		"it is of an old attempt":         {bucket: "orders", age: time.Minute, want: unknown},
		"the engine has no agent":         {bucket: "orders", remote: true, want: unknown},
		"the answer has it anyway":        {bucket: "orders", output: "no space", want: "no space"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				folder := t.TempDir()
				node := fakeNode{create: func() error {
					return &kv.StatusError{Op: mcbp.OpCreateBucket, Status: mcbp.StatusNotStored, Message: test.output}
				}}
				at := Engine{KV: node, Server: func() (engineconn.KV, error) { return node, nil }}
				if !test.remote {
					at.Meter = hoststat.New(folder)
				}
				printing := time.AfterFunc(120*time.Millisecond, func() {
					path := filepath.Join(folder, "create-error")
					assert.NoError(t, os.WriteFile(path, []byte(cmp.Or(test.line, printed)), 0o600))
					assert.NoError(t, os.Chtimes(path, time.Time{}, time.Now().Add(-test.age)))
				})
				defer printing.Stop()
				_, err := Create{Bucket: test.bucket}.Do(t.Context(), at)
				require.ErrorIs(t, err, mcbp.StatusNotStored)
				assert.EqualError(t, err, refused+test.want)
			})
		})
	}
}
