package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// managerFlags say which manager to ask and how to print its answer.
type managerFlags struct {
	Config  string `placeholder:"FILE" help:"The manager's configuration, or the folder that init --host wrote (cluster.yaml, or else cluster)."`
	Control string `placeholder:"WHERE" env:"SHEARPIN_CONTROL" help:"The manager's control API, instead of --config: a socket's path, or http[s]://HOST:PORT."`
	Token   string `name:"token-file" placeholder:"FILE" env:"SHEARPIN_TOKEN_FILE" help:"File with the token for the control API over TCP."`
	CA      string `name:"ca" placeholder:"FILE" env:"SHEARPIN_CA" help:"PEM file with the certificates to trust for --control https://…. Default: the system's certificates."`
	Reason  string `placeholder:"TEXT" help:"The reason for this command. The manager records it in its log, its event log, and its reports."`
	JSON    bool   `name:"json" help:"Print the answer as JSON on standard output."`

	// typed lists the flags that were given on the command line, rather than through environment
	// variables.
	typed []string
}

// setTyped records which flags were given on the command line rather than through environment
// variables. The difference matters with --config: combining it with a flag such as --control is an
// error, whereas the corresponding environment variable is simply overridden.
func (f *managerFlags) setTyped(flags []string) { f.typed = flags }

func (f *managerFlags) validate() error {
	for _, flag := range []struct{ name, value string }{{"--control", f.Control}, {"--token-file", f.Token}, {"--ca", f.CA}} {
		if f.Config != "" && slices.Contains(f.typed, flag.name) {
			return badFlag(flag.name, flag.value, "cannot be combined with --config, which says where the manager is")
		}
		if err := cmp.Or(checkPath("--config", f.Config), checkPath(flag.name, flag.value)); err != nil {
			return err
		}
	}
	if f.Control == "" || f.Config != "" {
		return nil
	}
	encrypted := strings.HasPrefix(f.Control, "https://")
	switch {
	case (encrypted || strings.HasPrefix(f.Control, "http://")) && f.Token == "":
		return badFlag("--token-file", `""`, "is required for --control http://… and https://…")
	case f.CA != "" && !encrypted:
		return badFlag("--ca", f.CA, "needs --control https://…")
	case !strings.Contains(f.Control, "://"):
		if host, port, err := net.SplitHostPort(f.Control); err == nil && !strings.Contains(host, "/") {
			if _, err := strconv.ParseUint(port, 10, 16); err == nil {
				return badFlag("--control", f.Control,
					"write http:// or https:// in front of an address; for a socket, write ./ in front of the path")
			}
		}
		if why := loopback.SocketProblem(f.Control); why != "" {
			return fmt.Errorf("--control: %s", why)
		}
	}
	return nil
}

// client returns a client for the manager that the flags name. The client sends the value of
// --reason with its requests, for the manager to record.
func (f *managerFlags) client() (*client.Client, error) {
	api, err := f.connect()
	if err != nil {
		return nil, err
	}
	return api.WithReason(f.Reason), nil
}

func (f *managerFlags) connect() (*client.Client, error) {
	at := f.choice()
	if at.control != "" {
		return f.connectTo(at.control)
	}
	c, err := config.LoadControl(at.file)
	switch {
	case err != nil:
		return nil, err
	case at.folder != "":
		return connectRemote(c, at)
	}
	return connectConfigured(c)
}

// connectRemote connects to the managers in c, a configuration that is meant for another machine.
// It ignores the configured unix socket, which is on that machine.
func connectRemote(c *config.Config, at clusterChoice) (*client.Client, error) {
	if c.Managers = at.remoteManagers(c); len(c.Managers) == 0 {
		return nil, fmt.Errorf("%s doesn't say how to reach the manager from another machine: use --control", at.file)
	}
	return connectManagers(c)
}

// connectConfigured connects to the manager that c configures or, if there are several managers, to
// the leader.
func connectConfigured(c *config.Config) (*client.Client, error) {
	local, err := connectLocal(c)
	if err != nil || len(c.Managers) == 0 {
		return local, err
	}
	return connectManagers(c, local)
}

// leaderBehindSocket handles the case that --control names the unix socket of a standby, which has
// refused a request because it isn't the leader. It looks for the standby's configuration file in
// the default locations, and uses it to connect to the leader. It returns nil if the error has
// another cause, or if that doesn't work.
func (f *managerFlags) leaderBehindSocket(refusal error) *client.Client {
	if p, ok := errors.AsType[*client.Problem](refusal); !ok || p.Code != client.CodeNotLeader ||
		p.Obstacle == client.ObstacleRetired || f.Config != "" {
		return nil
	}
	for _, path := range []string{defaultConfig, packagedConfig} {
		c, err := config.LoadControl(path)
		if err != nil || !isSameFile(f.Control, c.Resolve(c.Control.Socket)) {
			continue
		}
		if api, err := connectConfigured(c); err == nil {
			return api
		}
	}
	return nil
}

// anyRefusal reports whether err contains a manager's refusal that satisfies the given predicate.
// If several managers were asked, err may join the errors of all of them.
func anyRefusal(err error, fits func(*client.Problem) bool) bool {
	answers := []error{err}
	var joined interface{ Unwrap() []error }
	if errors.As(err, &joined) {
		answers = append(answers, joined.Unwrap()...)
	}
	return slices.ContainsFunc(answers, func(answer error) bool {
		p, ok := errors.AsType[*client.Problem](answer)
		return ok && fits(p)
	})
}

func isSameFile(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}

// connectManagers returns a client that sends its requests to whichever manager is the leader. It
// looks for the leader among the clients that are passed in, and the managers that the
// configuration lists.
func connectManagers(c *config.Config, all ...*client.Client) (*client.Client, error) {
	token, err := c.Token()
	if err != nil {
		return nil, err
	}
	trusted, err := c.TrustManagers()
	if err != nil {
		return nil, err
	}
	for _, at := range c.Managers {
		scheme, addr, _ := strings.Cut(at, "://")
		if scheme == "https" {
			all = append(all, client.NewTLSClient(addr, token, trusted))
		} else {
			all = append(all, client.NewTCPClient(addr, token))
		}
	}
	return client.NewLeaderClient(all...), nil
}

// connectLocal connects to the manager that a configuration is for.
func connectLocal(c *config.Config) (*client.Client, error) {
	if c.Control.Socket != "" {
		return client.NewSocketClient(c.Resolve(c.Control.Socket)), nil
	}
	token, err := c.Token()
	if err != nil {
		return nil, err
	}
	trusted, err := c.TrustControl()
	if err != nil {
		return nil, err
	}
	if trusted != nil {
		return client.NewTLSClient(c.Control.Listen, token, trusted), nil
	}
	return client.NewTCPClient(c.Control.Listen, token), nil
}

// connectTo connects to the value of --control.
func (f *managerFlags) connectTo(where string) (*client.Client, error) {
	scheme, addr, isURL := strings.Cut(where, "://")
	if !isURL || (scheme != "http" && scheme != "https") {
		return client.NewSocketClient(where), nil
	}
	addr = strings.TrimSuffix(addr, "/")
	token, err := config.ReadToken(f.Token)
	if err != nil {
		return nil, fmt.Errorf("--token-file: %w", err)
	}
	if scheme == "http" {
		return client.NewTCPClient(addr, token), nil
	}
	trusted, err := trustCA(f.CA)
	if err != nil {
		return nil, err
	}
	return client.NewTLSClient(addr, token, trusted), nil
}

// trustCA returns the TLS configuration for the value of --ca.
func trustCA(path string) (*tls.Config, error) {
	files, err := kv.NewTLSFiles(kv.TLSPaths{CA: path}, nil)
	if err != nil {
		return nil, fmt.Errorf("--ca: %w", err)
	}
	return files.Config()
}

func (f *managerFlags) path() string { return cmp.Or(f.Config, defaultConfig) }

// ask runs work against the manager and returns the exit status. The first signal cancels the work.
func (f *managerFlags) ask(s streams, work func(ctx context.Context, c *client.Client) error) int {
	api, err := f.client()
	if err != nil {
		return reportError(err, exitUsage, f.JSON, s)
	}
	defer api.Close()
	ctx, done := interruptible(s)
	defer done()
	err = work(ctx, api)
	if at := f.choice(); errors.As(err, new(*client.UnreachableError)) && at.file != "" && at.folder == "" {
		if _, wrong := config.Load(at.file); wrong != nil { // no manager can be running with an invalid configuration
			return reportError(wrong, exitUsage, f.JSON, s)
		}
	}
	return f.status(err, s)
}

func (s streams) warn(warning string) { fmt.Fprintln(s.err, "warning:", printable.Line(warning)) }

// status reports err, if any, and returns its exit status.
func (f *managerFlags) status(err error, s streams) int {
	switch {
	case err == nil:
		return exitComplete
	case isLeaderMissing(err):
		return reportError(f.withFolderAdvice(err), exitUnreachable, f.JSON, s)
	}
	return reportError(err, exitFailed, f.JSON, s)
}

// isLeaderMissing reports whether err means that no manager leads, or that the leader stopped or
// was lost before it answered.
func isLeaderMissing(err error) bool {
	return errors.As(err, new(*client.UnreachableError)) || hasCode(err, client.CodeNotLeader) || hasCode(err, client.CodeClosing)
}

// withFolderAdvice appends a hint to update the cluster folder if that folder, from which the
// command took its list of managers, is out of date. The sign is that a manager's refusal in err
// names a leader that the folder doesn't list, or says that the manager was retired.
func (f *managerFlags) withFolderAdvice(err error) error {
	at := f.choice()
	if at.folder == "" {
		return err
	}
	c, unreadable := config.LoadControl(at.file)
	if unreadable == nil && anyRefusal(err, func(p *client.Problem) bool {
		return (p.Leader != "" && !slices.Contains(c.Managers, p.Leader)) || p.Obstacle == client.ObstacleRetired
	}) {
		if unfinished := at.description().CheckFinished(); unfinished != nil { // the folder is ahead of the machines
			return errors.Join(err, unfinished)
		}
		return fmt.Errorf("%w\n%s", err, advice.OutdatedFolder(at.folder))
	}
	return err
}

// hasCode reports whether a manager has refused a request with this code.
func hasCode(err error, code string) bool {
	refused, ok := errors.AsType[*client.Problem](err)
	return ok && refused.Code == code
}

// reportError is like [fail], but can print JSON, and prints each cause on its own line if there
// are many.
func reportError(err error, status int, asJSON bool, s streams) int {
	switch _, problem := serve.NewProblem(err); {
	case asJSON:
		if printJSON(s.out, map[string]*client.Problem{"error": problem}); s.outputError() != nil {
			return reportError(err, status, false, s)
		}
	case errors.As(err, &problem) && len(problem.Cause) > 2:
		fmt.Fprintf(s.err, "shearpin: %s\n", printable.Text(strings.Join(console.Because(problem.Cause), "\n          ")))
	case anyRefusal(err, func(p *client.Problem) bool { return p.Obstacle == client.ObstacleStore }):
		fmt.Fprintf(s.err, "shearpin: %v\nStart the members of etcd that are down, or their machines. "+
			"Until a manager leads, a node that is cut off from most others serves no clients.\n%s\n",
			err, advice.MajorityLost("NAME", "NAME"))
	default:
		fmt.Fprintf(s.err, "shearpin: %v\n", err)
	}
	return status
}

// call sends the manager one request, shows the answer, and returns the exit status.
func call[T any](f *managerFlags, s streams, request func(*client.Client, context.Context) (T, error), show func(*console.Console, T)) int {
	_, status := query(f, s, request, show)
	return status
}

// query is like [call], but also returns the answer.
func query[T any](
	f *managerFlags, s streams, request func(*client.Client, context.Context) (T, error), show func(*console.Console, T),
) (answer T, status int) {
	status = f.ask(s, func(ctx context.Context, api *client.Client) (err error) {
		if answer, err = request(api, ctx); err == nil {
			printResult(s, f.JSON, answer, show)
		}
		return err
	})
	return answer, status
}

// fixedText returns a show function that prints the same text for every answer.
func fixedText[T any](format string, args ...any) func(*console.Console, T) {
	return func(screen *console.Console, _ T) { screen.Step(fmt.Sprintf(format, args...)) }
}
