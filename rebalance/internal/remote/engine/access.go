package engine

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

// Access lets a manager check users' credentials against a node's engine, and read documents from
// that engine.
type Access interface {
	// Login checks a client's user name and password and, unless bucket is empty, whether the user
	// may read the bucket. It fails with mgmt.ErrUnknownUser, mgmt.ErrNoAccess, or another error if
	// the node could not check. If the engine has no authentication, all logins are accepted.
	Login(ctx context.Context, user kv.Credentials, bucket string) error
	// MayChange is like Login, but checks whether a user may change a bucket's collections.
	MayChange(ctx context.Context, user kv.Credentials, bucket string) error
	// Documents reads the documents of a copy, as vbstream.Reader.Copy does. done must be called
	// afterwards, once. Direct connections are taken from kept and left there, whereas an agent
	// keeps its own.
	Documents(ctx context.Context, of Copy, kept *Producers) (all iter.Seq2[verify.Document, error], done func(), err error)
}

// Copy says which copy to read, up to which seqno, and whether to include values.
type Copy struct {
	Bucket string
	VB     uint16
	End    uint64
	Values bool
	// OnlyKeys is as in [kv.DCPOpen].
	OnlyKeys bool
}

// Direct returns access to an engine over direct connections. certificate means that the engine may
// authenticate us by our client certificate.
func Direct(endpoint kv.Endpoint, certificate bool) Access { return direct{endpoint, certificate} }

type direct struct {
	endpoint    kv.Endpoint
	certificate bool
}

// Format prints only the node, for any verb, so that the password is never printed.
func (d direct) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "access to %v", d.endpoint) }

// isUnauthenticated reports whether the engine has no authentication. That is the case if we need
// no credentials ourselves.
func (d direct) isUnauthenticated() bool { return d.endpoint.Credentials.User == "" && !d.certificate }

// connectAs connects with a client's login instead of our own. It also omits our certificate, so
// that the engine checks the password.
func (d direct) connectAs(ctx context.Context, user kv.Credentials, bucket string) (*kv.Client, error) {
	bare := func(config *tls.Config, err error) (*tls.Config, error) {
		if config == nil || err != nil {
			return config, err
		}
		config = config.Clone()
		config.Certificates, config.GetClientCertificate = nil, nil
		return config, nil
	}
	endpoint := d.endpoint
	endpoint.Credentials = user
	if endpoint.TLS != nil {
		endpoint.TLS, _ = bare(endpoint.TLS, nil)
	}
	if source := endpoint.TLSSource; source != nil {
		endpoint.TLSSource = func() (*tls.Config, error) { return bare(source()) }
	}
	return kv.Connect(ctx, endpoint, bucket)
}

func (d direct) Login(ctx context.Context, user kv.Credentials, bucket string) error {
	if d.isUnauthenticated() {
		return nil
	}
	if user.User == "" {
		return mgmt.ErrUnknownUser
	}
	client, err := d.connectAs(ctx, user, bucket)
	if err == nil {
		return client.Close()
	}
	var failed *kv.ConnectError
	var refused *kv.StatusError
	var unfit *kv.EndpointError
	switch {
	case errors.As(err, &unfit) && strings.HasPrefix(unfit.Field, "Credentials"):
		return mgmt.ErrUnknownUser
	case !errors.As(err, &failed) || !errors.As(err, &refused):
		return err
	case failed.Step == kv.StepSASL:
		return mgmt.ErrUnknownUser
	case failed.Step == kv.StepSelectBucket && (refused.Status == mcbp.StatusNoAccess || refused.Status == mcbp.StatusKeyNotFound):
		return mgmt.ErrNoAccess
	}
	return err
}

// MayChange checks whether a user may change a bucket's collections. To find out, it logs in as
// that user, and sends the engine the manifest that the engine already has.
func (d direct) MayChange(ctx context.Context, user kv.Credentials, bucket string) error {
	if d.isUnauthenticated() {
		return nil
	}
	client, err := d.connectAs(ctx, user, bucket)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	present, err := client.Manifest(ctx)
	if err == nil {
		err = client.SetManifest(ctx, present)
	}
	switch {
	case errors.Is(err, mcbp.StatusNoAccess):
		return mgmt.ErrNoAccess
	case errors.Is(err, mcbp.StatusManifestAhead): // the manifest has just changed, but the permission check passed
		return nil
	}
	return err
}

func (d direct) Documents(ctx context.Context, of Copy, kept *Producers) (iter.Seq2[verify.Document, error], func(), error) {
	return kept.documents(ctx, d.endpoint, nil, of)
}

// Through returns access to a node's engine through its agent.
func Through(call Caller, node string) Access { return viaAgent{call, node} }

type viaAgent struct {
	call Caller
	node string
}

// login is a client's user and password in a request to the agent.
type login struct {
	User     string `json:"user"`
	Password string `json:"password"`
}

// Format prints only the user, for any verb, so that the password is never printed.
func (l login) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "login of %q", l.User) }

// Limit returns how long the agent waits for its engine to check the login.
func (login) Limit() time.Duration { return loginTimeout }

// loginTimeout is the agent's timeout for checking a login with its engine.
const loginTimeout = 10 * time.Second

func (a viaAgent) Login(ctx context.Context, user kv.Credentials, bucket string) error {
	return a.call(ctx, a.node, "login", bucket, login{user.User, user.Password}, nil)
}

func (a viaAgent) MayChange(ctx context.Context, user kv.Credentials, bucket string) error {
	return a.call(ctx, a.node, "may_change", bucket, login{user.User, user.Password}, nil)
}

// ListAt asks the KV engine at addr for its list of the cluster's nodes. The list is empty if the
// engine has none.
//
// It is the agent of the given node that connects to addr, rather than the manager. The other nodes
// have to be able to reach that address, so it wouldn't be enough to know that the manager can.
func ListAt(ctx context.Context, call Caller, node, addr string) (list []byte, err error) {
	return list, call(ctx, node, "list_at", "", Question{Name: addr}, &list)
}

func (e *Engine) listAt(ctx context.Context, _ string, q Question) (any, error) {
	return List(ctx, e.At(q.Name))
}

// List is like [ListAt], but connects from this process.
func List(ctx context.Context, endpoint kv.Endpoint) ([]byte, error) {
	client, err := kv.Connect(ctx, endpoint, "")
	if err != nil {
		return nil, err
	}
	defer func() { _ = client.Close() }()
	list, err := client.ClusterConfig(ctx)
	if errors.Is(err, mcbp.StatusKeyNotFound) {
		err = nil
	}
	return list, err
}

func (e *Engine) direct() Access { return Direct(e.Endpoint(), e.Certificate) }

func (e *Engine) login(ctx context.Context, bucket string, who login) (any, error) {
	return nil, e.direct().Login(ctx, kv.Credentials{User: who.User, Password: who.Password}, bucket)
}

func (e *Engine) mayChange(ctx context.Context, bucket string, who login) (any, error) {
	return nil, e.direct().MayChange(ctx, kv.Credentials{User: who.User, Password: who.Password}, bucket)
}
