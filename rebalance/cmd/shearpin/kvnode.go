package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/faulthttp"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/hooks"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/standalone"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/users"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// passwordVariable is the environment variable with the password of --user. It is not a flag,
// because anybody on the machine can read command lines.
const passwordVariable = "SHEARPIN_PASSWORD"

// kvnodeCommand runs one embedded node as a process.
type kvnodeCommand struct {
	Listen     string         `default:"127.0.0.1:11210" placeholder:"ADDR" help:"Address for clients (${default}); port 0 picks a free one."`
	Name       string         `default:"n0" placeholder:"NAME" help:"The node's name in vbucket maps (${default})."`
	Data       string         `placeholder:"DIR" help:"Directory for the buckets. Default: in memory only."`
	Bucket     []string       `placeholder:"NAME:VBUCKETS[:QUOTA]" sep:"none" help:"Serve this bucket until a manager takes over; may be repeated. QUOTA is for memory (256MiB)."`
	User       string         `placeholder:"NAME" help:"Require a login as this user, with the password in the environment variable SHEARPIN_PASSWORD. Default: none."`
	Role       []cluster.Role `placeholder:"ROLE:BUCKET" help:"Limit --user to this role, to test an application; may be repeated. Default: the user may do everything."`
	Engine     string         `default:"8.0" enum:"8.0,7.2" placeholder:"VERSION" help:"Engine version to emulate: ${enum} (${default})."`
	OnDemand   bool           `help:"After a restart, do not load a bucket until a manager creates it again, like a real engine."`
	Management string         `placeholder:"ADDR" help:"Address for HTTP requests from client SDKs; used with --bucket. Default: a free port on the host of --listen."`
	Admin      string         `placeholder:"ADDR" help:"Address of the HTTP API for injecting faults. Default: none. Whoever can reach it can break the node."`
	Anywhere   bool           `help:"Allow --admin on an address that other machines can reach."`
	Seed       uint64         `default:"1" placeholder:"N" help:"Random seed for probabilistic fault rules (${default})."`
	Ready      string         `placeholder:"FILE" help:"Also write the node's addresses to FILE, as one line of JSON."`
	TLS        tlsFlags       `embed:""`
	Hooks      string         `hidden:"" placeholder:"SOCKET" help:"For tests: the process on this socket decides how the node handles each DCP control frame."`

	buckets []standalone.Bucket
	// limited contains the account that --user names, if --role restricts its permissions.
	// Otherwise it is empty.
	limited users.List
}

func (c *kvnodeCommand) validate() error {
	for _, text := range c.Bucket {
		name, rest, _ := strings.Cut(text, ":")
		count, size, withQuota := strings.Cut(rest, ":")
		vbuckets, err := strconv.Atoi(count)
		if err != nil || name == "" {
			return badFlag("--bucket", text, "must be NAME:VBUCKETS or NAME:VBUCKETS:QUOTA")
		}
		if err := kv.CheckBucketName(name); err != nil && c.Data == "" { // with --data, the bucket may already exist
			return badFlag("--bucket", text, err.Error())
		}
		if vbuckets < 1 || vbuckets > 65536 { // existing files may have that many
			return badFlag("--bucket", text, "must have 1 to 65535 vbuckets")
		}
		var quota config.Bytes
		if withQuota {
			if err := quota.UnmarshalText([]byte(size)); err != nil {
				return badFlag("--bucket", text, "its quota "+err.Error())
			}
		}
		if slices.ContainsFunc(c.buckets, func(b standalone.Bucket) bool { return b.Name == name }) {
			return badFlag("--bucket", text, "is given twice")
		}
		c.buckets = append(c.buckets, standalone.Bucket{Name: name, VBuckets: vbuckets, Quota: int64(quota)})
	}
	if err := cmp.Or(checkPath("--data", c.Data), checkPath("--ready", c.Ready), c.TLS.validate()); err != nil {
		return err
	}
	if (c.User == "") != (os.Getenv(passwordVariable) == "") {
		return badFlag("--user", strconv.Quote(c.User), "needs a name and a password in "+passwordVariable+", or neither")
	}
	if len(c.Role) > 0 {
		if c.User == "" || len(c.buckets) == 0 {
			return errors.New("--role needs --user and --bucket")
		}
		var err error
		if c.limited, err = (users.List{}).Add(
			cluster.NewUser{Name: c.User, Roles: c.Role, Password: os.Getenv(passwordVariable)}); err != nil {
			return fmt.Errorf("--role: %w", err)
		}
	}
	if _, _, err := net.SplitHostPort(c.Listen); err != nil {
		return badFlag("--listen", c.Listen, "must be HOST:PORT")
	}
	if _, _, err := net.SplitHostPort(c.Management); c.Management != "" && err != nil {
		return badFlag("--management", c.Management, "must be HOST:PORT")
	}
	if c.OnDemand && len(c.buckets) > 0 {
		return badFlag("--on-demand", "true", "cannot be combined with --bucket: that is for nodes without a manager")
	}
	if c.Management != "" && len(c.buckets) == 0 {
		return badFlag("--management", c.Management, "needs --bucket")
	}
	if c.Admin == "" {
		return nil
	}
	if _, _, err := net.SplitHostPort(c.Admin); err != nil {
		return badFlag("--admin", c.Admin, "must be HOST:PORT")
	}
	if !c.Anywhere && !loopback.Is(c.Admin) {
		return badFlag("--admin", c.Admin, "other machines could reach it and break the node; --anywhere allows that")
	}
	return nil
}

// nodeStartup is the startup line that says how to reach the node.
type nodeStartup struct {
	Node  string `json:"node"`
	Addr  string `json:"addr"`
	Admin string `json:"admin,omitempty"`
	// Management is the address of the HTTP API for client libraries.
	Management string `json:"management,omitempty"`
}

// run serves until the first signal. A second signal, or a shutdown that takes too long, makes the
// process exit at once.
func (c *kvnodeCommand) run(s streams) int {
	collectGarbageOften()
	s, flush := s.queued(textLog)
	defer flush()
	script := fault.NewScript(c.Seed)
	node, err := c.start(script, s)
	if err != nil {
		return fail(err, exitFailed, s)
	}
	up := nodeStartup{Node: node.Name(), Addr: node.Addr()}
	clients, err := c.serveClients(node, s)
	if clients != nil {
		up.Management = clients.Addr()
	}
	closeAdmin := func() {}
	if err == nil && c.Admin != "" {
		up.Admin, closeAdmin, err = c.serveFaults(script, node, clients, s)
	}
	interrupted := false
	if err == nil && clients != nil {
		interrupted, err = c.createBuckets(clients, s)
	}
	if err == nil && !interrupted {
		if err = announce(up, c.Ready, s); err == nil {
			<-s.signals
		}
	}
	closed := closeWithin(shutdownTimeout, "node", func(context.Context) error {
		closeAdmin()
		if clients != nil {
			_ = clients.Close() // requests still open do not matter now
		}
		return node.Close()
	}, s)
	return finish(cmp.Or(err, closed), s)
}

func (c *kvnodeCommand) start(script *fault.Script, s streams) (*kvnode.Node, error) {
	secured, err := c.TLS.config()
	if err != nil {
		return nil, err
	}
	var interceptor kvnode.Interceptor
	if c.Hooks != "" {
		if interceptor, err = hooks.Dial(context.Background(), c.Hooks); err != nil {
			return nil, fmt.Errorf("--hooks: %w", err)
		}
	}
	options := kvnode.Options{
		Name: c.Name, Addr: c.Listen, TLS: secured, Dir: c.Data, User: c.User,
		Password: os.Getenv(passwordVariable), Faults: script, Hooks: interceptor,
		Version: kvnode.Version80, BucketsOnDemand: c.OnDemand,
		Log: slog.New(slog.NewTextHandler(s.err, nil)),
	}
	if c.Engine == kvnode.Version72.String() {
		options.Version = kvnode.Version72
	}
	if c.limited == nil {
		return kvnode.Start(options)
	}
	hashes, privileges, err := c.limited.Files()
	if err != nil {
		return nil, err
	}
	options.User, options.Password = "@nobody", rand.Text()
	node, err := kvnode.Start(options)
	if err == nil {
		if err = node.SetUsers(hashes, privileges); err != nil {
			err = errors.Join(err, node.Close())
		}
	}
	return node, err
}

// serveClients lets clients use the buckets without a manager. It returns nil if there
// are no buckets.
func (c *kvnodeCommand) serveClients(node *kvnode.Node, s streams) (*standalone.Server, error) {
	if len(c.buckets) == 0 {
		return nil, nil
	}
	for _, b := range c.buckets {
		flag := fmt.Sprintf("%s:%d", b.Name, b.VBuckets)
		existing := node.VBuckets(b.Name)
		if existing != 0 && existing != b.VBuckets {
			return nil, badFlag("--bucket", flag, fmt.Sprintf("exists with %d vbuckets", existing))
		}
		if err := kv.CheckBucketName(b.Name); err != nil && existing == 0 { // a manager would refuse it, but existing files must still open
			return nil, badFlag("--bucket", flag, err.Error())
		}
	}
	secured, err := c.TLS.config()
	if err != nil {
		return nil, err
	}
	listen := c.Management
	if listen == "" {
		host, _, _ := net.SplitHostPort(c.Listen)
		listen = net.JoinHostPort(host, "0")
	}
	clients, err := standalone.Start(standalone.Options{
		Node: node, Buckets: c.buckets, Listen: listen, TLS: secured, Accepts: c.accepts,
		Forbids: func(bucket string) bool { return c.limited != nil && !users.MayChangeCollections(c.Role, bucket) },
		Log:     slog.New(slog.NewTextHandler(s.err, nil)).With("part", "management"),
	})
	if err != nil {
		return nil, fmt.Errorf("--management: %w", err)
	}
	return clients, nil
}

// accepts checks an HTTP login as the node would. Without --user, every login is accepted.
func (c *kvnodeCommand) accepts(user, password string) bool {
	known := subtle.ConstantTimeCompare([]byte(user),
		[]byte(c.User)) & subtle.ConstantTimeCompare([]byte(password), []byte(os.Getenv(passwordVariable)))
	return c.User == "" || known == 1
}

// createBuckets creates the buckets, and waits until they are loaded from disk or a signal arrives.
func (c *kvnodeCommand) createBuckets(clients *standalone.Server, s streams) (interrupted bool, err error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		managed, err := clients.Serve(ctx)
		for _, name := range managed {
			fmt.Fprintf(s.err, "shearpin: bucket %q belongs to a cluster manager, "+
				"which has to let clients in. To serve one without a manager, use another --data.\n", name)
		}
		done <- err
	}()
	select {
	case err := <-done:
		return false, err
	case <-s.signals:
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			return true, err
		}
		return true, nil
	}
}

// serveFaults starts the HTTP API for faults; the returned function stops it.
func (c *kvnodeCommand) serveFaults(
	script *fault.Script, node *kvnode.Node, clients *standalone.Server, s streams,
) (addr string, end func(), err error) {
	restart := node.Restart
	if clients != nil {
		restart = func() error {
			err := node.Restart()
			if err == nil {
				_, err = c.createBuckets(clients, streams{err: s.err})
			}
			return err
		}
	}
	addr, end, err = web.Serve(faulthttp.NewServer(script, node, restart, c.Anywhere), c.Admin, func(err error) {
		fmt.Fprintf(s.err, "shearpin: --admin: %v\n", err)
	})
	if err != nil {
		err = fmt.Errorf("--admin: %w", err)
	}
	return addr, end, err
}

// collectGarbageOften makes the garbage collector start when the heap has grown by a quarter; by
// default, it may double. That is nearly free, because the embedded node's documents need little
// scanning. GOGC overrides this setting.
func collectGarbageOften() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(25)
	}
}
