package interop

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/require"
)

// sdkClient is the default collection of a bucket, as applications use it.
type sdkClient struct{ collection *gocb.Collection }

// sdk connects as applications do: to the cluster first, and then to a bucket.
func (w *world) sdk() sdkClient {
	w.t.Helper()
	return w.sdkBy("couchbase", gocb.SecurityConfig{})
}

// connectBy connects to the cluster with a scheme, as applications do first.
func (w *world) connectBy(scheme string, security gocb.SecurityConfig) *gocb.Cluster {
	w.t.Helper()
	cluster, err := connectCluster(scheme+"://"+strings.Join(w.seeds(), ","), gocb.ClusterOptions{
		Username: user, Password: password, SecurityConfig: security,
		// This is far longer than any move takes, so reaching it is a failure.
		TimeoutsConfig:     gocb.TimeoutsConfig{KVTimeout: testTimeout / 2, ConnectTimeout: testTimeout / 2},
		AppTelemetryConfig: gocb.AppTelemetryConfig{Disabled: true},
	})
	require.NoError(w.t, err)
	w.t.Cleanup(func() { _ = cluster.Close(nil) })
	return cluster
}

func (w *world) sdkBy(scheme string, security gocb.SecurityConfig) sdkClient {
	w.t.Helper()
	return sdkClient{w.bucketBy(scheme, security).DefaultCollection()}
}

func (w *world) sdkBucket() *gocb.Bucket {
	w.t.Helper()
	return w.bucketBy("couchbase", gocb.SecurityConfig{})
}

func (w *world) bucketBy(scheme string, security gocb.SecurityConfig) *gocb.Bucket {
	w.t.Helper()
	bucket := w.connectBy(scheme, security).Bucket(bucketName)
	require.NoError(w.t, bucket.WaitUntilReady(testTimeout/2, &gocb.WaitUntilReadyOptions{
		Context: w.ctx, ServiceTypes: []gocb.ServiceType{gocb.ServiceTypeKeyValue},
	}))
	return bucket
}

func (c sdkClient) set(key, value string) error {
	r, err := c.collection.Upsert(key, json.RawMessage(value), nil)
	if err != nil {
		return err
	}
	if token := r.MutationToken(); token == nil || token.SequenceNumber() == 0 || token.BucketName() != bucketName {
		return errors.New("no mutation token")
	}
	return nil
}

func (c sdkClient) remove(key string) error {
	_, err := c.collection.Remove(key, nil)
	return err
}

func (c sdkClient) get(key string) (value string, found bool, err error) {
	r, err := c.collection.Get(key, nil)
	if errors.Is(err, gocb.ErrDocumentNotFound) {
		return "", false, nil
	}
	if err != nil {
		return "", false, err
	}
	var content json.RawMessage
	if err := r.Content(&content); err != nil {
		return "", false, err
	}
	return string(content), true, nil
}

func TestTheSDKWritesThroughRebalances(t *testing.T) {
	w := newWorld(t)
	c := w.sdk()
	written := w.writeThroughRebalances(c)
	w.requireWritten(c, written)
	w.requireWritten(w.sdk(), written)
}
