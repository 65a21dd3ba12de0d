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

// errNoManager means that the restore can't ask a manager to change the bucket's collections. For
// example, the manager is down, is older than 1.2 or refuses our login, or the cluster isn't
// managed by Shearpin.
var errNoManager = errors.New("no manager takes the change")

const (
	// managerConnectTimeout is short, because a restore can do without the manager.
	managerConnectTimeout = 3 * time.Second
	maxManagerAnswer      = 64 << 10
)

// askManager sends a change to the management port that the map names.
func (b *bucket) askManager(ctx context.Context, m *route.Map, change collections.Restore) error {
	o := b.options
	exposesPassword := o.TLS == nil && o.Credentials.Password != "" && !o.AllowPlainAuth && !loopback.Is(m.Manager)
	if m.Manager == "" || exposesPassword {
		return errNoManager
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
		return errNoManager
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
		return errNoManager
	}
	defer func() { _ = answer.Body.Close() }()
	var problem struct{ Errors map[string]string }
	_ = json.NewDecoder(io.LimitReader(answer.Body, maxManagerAnswer)).Decode(&problem) // only refusals have this form
	switch reason := problem.Errors["_"]; {
	case answer.StatusCode == http.StatusOK:
		return nil
	case answer.StatusCode == http.StatusBadRequest && reason != "":
		return permanentError{refusalError{errors.New(reason)}}
	case answer.StatusCode == http.StatusServiceUnavailable:
		return fmt.Errorf("the manager at %s can't change the collections now: %s", m.Manager, cmp.Or(reason, "see its log"))
	}
	return errNoManager
}

func (b *bucket) dialManager(ctx context.Context, network, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, managerConnectTimeout)
	defer cancel()
	if b.options.Dial != nil {
		return b.options.Dial(ctx, network, addr)
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}
