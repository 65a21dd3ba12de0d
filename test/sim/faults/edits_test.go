package faults

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/testdata/bridge"
	"github.com/shearpin/shearpin/test/memnet"
)

// These steps edit buckets and collections, and enter the new rules in the ledger. An edit that
// fails may have been stored all the same; the old and the new rule are then both allowed.

const managementAddr = managerHost + ":8091"

// assign gives a bucket's configuration, or an edit, a setting such as "max_ttl=2h".
func assign(carrier any, pair string) error {
	name, value, _ := strings.Cut(pair, "=")
	for _, s := range bridge.Settings("") {
		if s.Name == name {
			s.Set(carrier, value)
			return nil
		}
	}
	return fmt.Errorf("unknown setting %q", name)
}

func (w *world) editBucket(b bucket, pair string) error {
	edit := rebalance.BucketEdit{Confirm: true}
	require.NoError(w.t, assign(&edit, pair))
	began := time.Now()
	change, err := w.manager.EditBucket(w.t.Context(), b.Name, edit)
	status, unread := w.manager.Status(w.t.Context()) // it can't be judged before the ledger has the edit
	require.NoError(w.t, unread)
	b.BucketSettings = statusOf(status, b.Name).BucketSettings
	rules := w.ledger.rules[b.Name]
	rules.adopt(b.BucketConfig)
	if edit.MaxTTL != "" && (err == nil || edit.MaxTTL == b.MaxTTL) {
		rules.limits.begin(limitOf(edit.BucketSettings), began)
		rules.noteRaises()
		if err == nil {
			rules.limits.acknowledge(len(change.Waiting) == 0, warnsOfExpiries(change.Limits))
		}
	}
	return err
}

func warnsOfExpiries(limits []string) bool { return strings.Contains(fmt.Sprint(limits), "expir") }

// editCollection creates a collection or changes its limit, which is a duration, "none", or
// "bucket" for that of the bucket.
func (w *world) editCollection(bucket, name, value string) error {
	ttl := inherited
	form := url.Values{"maxTTL": {"0"}}
	if value == "none" {
		ttl = unlimited
		form.Set("maxTTL", "-1")
	} else if value != "bucket" {
		var err error
		ttl, err = time.ParseDuration(value)
		require.NoError(w.t, err)
		form.Set("maxTTL", fmt.Sprint(int(ttl.Seconds())))
	}
	began := time.Now()
	everywhere := healthy(w.status()) && slices.Equal(w.nodesThatAre(working, w.serversOf(bucket)), w.serversOf(bucket))
	var err error
	if w.storedCollection(bucket, name) != nil {
		err = w.askManagement(http.MethodPatch, bucket, "/"+name, form)
	} else {
		form.Set("name", name)
		err = w.askManagement(http.MethodPost, bucket, "", form)
	}
	stored := w.storedCollection(bucket, name)
	if stored == nil || stored.ttl != ttl {
		require.Error(w.t, err, "the edit is acknowledged, but not stored")
		return err
	}
	collections := w.ledger.rules[bucket].collections
	if collections[stored.id] == nil {
		collections[stored.id] = &collection{name: name}
	}
	collections[stored.id].limits.begin(ttl, began)
	w.ledger.rules[bucket].noteRaises()
	if err == nil {
		collections[stored.id].limits.acknowledge(everywhere, warnsOfExpiries(statusOf(w.status(), bucket).Limits))
	}
	return err
}

// askManagement changes the collections of the default scope, as an SDK does.
func (w *world) askManagement(method, bucket, path string, form url.Values) error {
	target := "http://" + managementAddr + "/pools/default/buckets/" + bucket + "/scopes/_default/collections" + path
	request, err := http.NewRequestWithContext(w.t.Context(), method, target, strings.NewReader(form.Encode()))
	require.NoError(w.t, err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	request.SetBasicAuth(credentials().User, credentials().Password)
	transport := &http.Transport{DialContext: w.net.Dialer(memnet.Observer), DisableKeepAlives: true}
	sdk := http.Client{Transport: transport, Timeout: time.Minute}
	response, err := sdk.Do(request)
	require.NoError(w.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(w.t, err)
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", response.Status, strings.TrimSpace(strings.ReplaceAll(string(body), `"`, "")))
	}
	return nil
}
