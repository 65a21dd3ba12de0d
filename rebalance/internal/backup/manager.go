package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// This file sends a restore's changes of collections to the bucket's manager, which has a queue
// for them.

var (
	// errNoManager means that the restore has no manager to ask. For example, the cluster isn't
	// managed by Shearpin, or the manager refuses our login.
	errNoManager = errors.New("no manager takes the change")
	// errManagerSilent means that the manager doesn't answer at the moment.
	errManagerSilent = errors.New("the manager doesn't answer")
	errMayNotChange  = errors.New("this user may not create or drop collections")
)

const (
	managerConnectTimeout = 3 * time.Second
	// untilManager is how long a restore waits for a silent manager. That is enough for a standby
	// to take over.
	untilManager     = 20 * time.Second
	maxManagerAnswer = 64 << 10
)

// askManager sends a change to the management port that the map names.
func (b *bucket) askManager(ctx context.Context, m *route.Map, change collections.Restore) error {
	o := b.options
	switch {
	case m.Manager == "":
		return fmt.Errorf("%w, because the nodes name no management port of Shearpin", errNoManager)
	case o.TLS == nil && o.Credentials.Password != "" && !o.AllowPlainAuth && !loopback.Is(m.Manager):
		return fmt.Errorf("%w, because the password would travel to %s unencrypted", errNoManager, m.Manager)
	}
	body, err := json.Marshal(change)
	if err != nil {
		return permanentError{err}
	}
	to := url.URL{Scheme: "http", Host: m.Manager, Path: "/pools/default/buckets/" + b.name + "/scopes"}
	if o.TLS != nil {
		to.Scheme = "https"
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPatch, to.String(), bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("%w: %w", errNoManager, err)
	}
	request.SetBasicAuth(o.Credentials.User, o.Credentials.Password)
	transport := &http.Transport{
		DialContext: b.dialManager, TLSClientConfig: o.TLS.Clone(), DisableKeepAlives: true,
		TLSHandshakeTimeout: managerConnectTimeout, ResponseHeaderTimeout: collections.ChangeTimeout + managerConnectTimeout,
	}
	answer, err := transport.RoundTrip(request)
	if ctx.Err() != nil && err != nil {
		return fmt.Errorf("the manager at %s: %w", m.Manager, context.Cause(ctx))
	} else if err != nil {
		return fmt.Errorf("%w at %s: %w", errManagerSilent, m.Manager, err)
	}
	defer func() { _ = answer.Body.Close() }()
	var problem struct{ Errors map[string]string }
	_ = json.NewDecoder(io.LimitReader(answer.Body, maxManagerAnswer)).Decode(&problem) // only refusals have this form
	switch reason := problem.Errors["_"]; {
	case answer.StatusCode == http.StatusOK:
		return nil
	case answer.StatusCode == http.StatusBadRequest && reason != "":
		return permanentError{refusalError{errors.New(reason)}}
	case answer.StatusCode == http.StatusForbidden: // the manager has asked an engine, so bypassing it wouldn't help
		return permanentError{refusalError{errMayNotChange}}
	case answer.StatusCode == http.StatusServiceUnavailable:
		return fmt.Errorf("the manager at %s can't change the collections now: %s", m.Manager, cmp.Or(reason, "see its log"))
	}
	return fmt.Errorf("%w: %s has answered with the status %d", errNoManager, m.Manager, answer.StatusCode)
}

func (b *bucket) dialManager(ctx context.Context, network, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, managerConnectTimeout)
	defer cancel()
	if b.options.Dial != nil {
		return b.options.Dial(ctx, network, addr)
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}
