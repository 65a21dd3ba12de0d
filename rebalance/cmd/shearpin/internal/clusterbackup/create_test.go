package clusterbackup

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// Without the report, no alert would fire for a cluster whose backups have never succeeded.
func TestAFailedBackupIsReportedEvenIfOtherRequestsFail(t *testing.T) {
	reports, api := make(chan cluster.BackupAttempt, 1), http.NewServeMux()
	api.HandleFunc("GET "+client.Prefix+"/status", func(w http.ResponseWriter, _ *http.Request) {
		_, err := w.Write([]byte(`{"buckets":[{"name":"orders"}]}`))
		assert.NoError(t, err)
	})
	api.HandleFunc("PUT "+client.Prefix+"/buckets/orders/backup", func(_ http.ResponseWriter, r *http.Request) {
		var attempt cluster.BackupAttempt
		assert.NoError(t, json.NewDecoder(r.Body).Decode(&attempt))
		reports <- attempt
	})
	server := httptest.NewServer(api)
	defer server.Close()
	manager := client.NewTCPClient(server.Listener.Addr().String(), "token")
	defer manager.Close()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	noNodes := &route.Options{Seeds: []string{"n0:11210"}, Dial: func(context.Context, string, string) (net.Conn, error) {
		cancel() // or the backup would retry until its timeout
		return nil, errors.New("no nodes")
	}}
	job := Job{Folder: t.TempDir(), Manager: manager, Access: backup.Access{Nodes: noNodes}, Warn: func(text string) { t.Error(text) }}
	_, err := job.Create(ctx, "", backup.Schedule{})
	require.ErrorContains(t, err, "the users, the settings and the store were not saved")
	require.Len(t, reports, 1)
	assert.NotEmpty(t, (<-reports).Error)
}

func TestALeaderWithRelease14GetsTheReportThatItKnows(t *testing.T) {
	reports := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var known struct{ Complete, Error string }
		body := json.NewDecoder(r.Body)
		if body.DisallowUnknownFields(); body.Decode(&known) != nil {
			web.Answer(w, http.StatusBadRequest, client.Refusal{Error: &client.Problem{Code: client.CodeBadRequest}})
			return
		}
		reports <- known.Complete
	}))
	defer server.Close()
	job := Job{Manager: client.NewTCPClient(server.Listener.Addr().String(), "token")}
	defer job.Manager.Close()
	require.NoError(t, job.report(t.Context(), "orders", cluster.BackupAttempt{Complete: "uuid", Node: "n0"}))
	assert.Equal(t, "uuid", <-reports)
}
