package serve

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/page"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/supervisor"
)

const (
	// quick is the timeout for requests that need no node.
	quick = 10 * time.Second
	// long is the timeout for requests that nodes have to carry out.
	long = client.Longest
)

type route struct {
	// pattern is an http.ServeMux pattern.
	pattern string
	// role is the role that callers need.
	role  role
	serve http.HandlerFunc
	// status and work are zero unless the answer is one JSON value.
	status int
	work   work
}

// routes lists all paths; openapi.json describes them. Whatever changes something goes through change or create:
// only admins may do it, and it is audited.
func (m *Manager) routes() []route {
	probe := func(path string, limit time.Duration, w work) route {
		return route{"GET " + path, anybody, m.answer(limit, http.StatusOK, w), http.StatusOK, w}
	}
	// ask is for read-only requests that have a body, or take long.
	ask := func(method, path string, limit time.Duration, w work) route {
		return route{method + " " + client.Prefix + path, reader, m.answer(limit, http.StatusOK, w), http.StatusOK, w}
	}
	get := func(path string, w work) route { return ask("GET", path, quick, w) }
	command := func(method, path string, limit time.Duration, status int, w work) route {
		return route{method + " " + client.Prefix + path, admin, m.command(m.answer(limit, status, m.audited(w))), status, w}
	}
	change := func(method, path string, limit time.Duration, w work) route {
		return command(method, path, limit, http.StatusOK, w)
	}
	create := func(path string, limit time.Duration, w work) route {
		return command("POST", path, limit, http.StatusCreated, w)
	}
	stream := func(path string, needed role, serve http.HandlerFunc) route {
		return route{pattern: "GET " + client.Prefix + path, role: needed, serve: serve}
	}
	metrics := promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError})
	return []route{
		probe("/healthz", quick, giving(healthz)),
		probe("/readyz", 2*time.Second, giving(m.readyz)),
		{pattern: "GET /metrics", role: reader, serve: metrics.ServeHTTP},
		get("/status", giving(m.status)),
		change("POST", "/reload", long, giving(m.reload)),
		get("/tree", giving(m.tree)),
		stream("/events", reader, m.events),
		stream("/live", reader, m.showLive),
		stream("/diagnostics/{part}", reader, m.diagnose),

		create("/rebalances", quick, reading(m.rebalance)),
		stream("/rebalances/{id}/progress", reader, m.progress),
		change("POST", "/rebalances/{id}/stop", long, giving(m.stop)),
		change("POST", "/rebalances/{id}/pause", quick, m.steer((*rebalance.Run).Pause)),
		change("POST", "/rebalances/{id}/resume", quick, m.steer((*rebalance.Run).Resume)),
		change("POST", "/rebalances/{id}/abort-move", long, reading(m.abortMove)),
		ask("POST", "/plan", long, reading(m.plan)),
		get("/reports", giving(func(ctx context.Context, _ *http.Request) ([]rebalance.Report, error) { return m.cluster.Reports(ctx) })),
		get("/reports/{id}", giving(func(ctx context.Context, r *http.Request) (*rebalance.Report, error) {
			return m.cluster.Report(ctx, r.PathValue("id"))
		})),
		get("/throttle", giving(func(context.Context, *http.Request) (rebalance.Throttle, error) { return m.cluster.Throttle(), nil })),
		change("PUT", "/throttle", quick, reading(m.setThrottle)),
		get("/maintenance", giving(m.maintenance)),
		change("PUT", "/maintenance", quick, reading(m.startMaintenance)),
		change("DELETE", "/maintenance", quick, giving(m.endMaintenance)),
		get("/auto-failover", giving(func(context.Context, *http.Request) (rebalance.AutoFailover, error) {
			return m.cluster.AutoFailover(), nil //nolint:contextcheck // it has a timeout of its own
		})),
		change("PUT", "/auto-failover", quick, reading(m.setAutoFailover)),
		change("POST", "/auto-failover/reset", quick, m.autoFailoverAfter((*rebalance.Cluster).ResetAutoFailover)),
		change("DELETE", "/auto-failover/rebuild", quick, m.autoFailoverAfter((*rebalance.Cluster).CancelRebuild)),
		get("/auto-failover/incidents", giving(func(context.Context, *http.Request) ([]cluster.Incident, error) { return m.cluster.Incidents(), nil })),
		get("/retry", giving(m.pendingRetry)),
		change("DELETE", "/retry", quick, giving(m.cancelRetry)),

		get("/nodes", giving(func(ctx context.Context, _ *http.Request) ([]rebalance.Member, error) { return m.cluster.Members(ctx) })),
		create("/nodes", quick, reading(m.addNode)),
		change("DELETE", "/nodes/{name}", quick, giving(m.removeNode)),
		change("POST", "/nodes/{name}/add-back", long, reading(m.addBack)),
		change("PATCH", "/nodes/{name}", long, reading(m.editNode)),
		change("PATCH", "/nodes", long, reading(m.editNodes)),
		change("POST", "/failover", long, reading(m.failover)),
		ask("POST", "/failover/check", long, reading(m.checkFailover)),

		get("/users", giving(func(context.Context, *http.Request) (cluster.Users, error) { return m.cluster.Users(), nil })),
		create("/users", quick, reading(m.addUser)),
		change("PATCH", "/users", quick, reading(m.restoreUsers)),
		change("PATCH", "/users/{name}", quick, reading(m.editUser)),
		change("DELETE", "/users/{name}", quick, giving(m.removeUser)),

		get("/buckets", giving(m.buckets)),
		create("/buckets", long, reading(m.createBucket)),
		get("/buckets/{name}/map", giving(func(ctx context.Context, r *http.Request) (vbmap.Map, error) {
			return m.cluster.Map(ctx, r.PathValue("name"))
		})),
		get("/buckets/{name}/explain", giving(m.explain)),
		ask("GET", "/buckets/{name}/verify", long, giving(m.verify)),
		change("PATCH", "/buckets/{name}", long, reading(m.editBucket)),
		change("DELETE", "/buckets/{name}", long, m.eraseBucket((*rebalance.Cluster).DeleteBucket)),
		change("POST", "/buckets/{name}/flush", long, m.eraseBucket((*rebalance.Cluster).FlushBucket)),
		change("DELETE", "/buckets/{name}/losses", quick, giving(m.acknowledgeLosses)),
		change("POST", "/buckets/{name}/adopt", long, reading(m.adopt)),
		change("POST", "/buckets/{name}/promote", long, reading(m.promote)),
		change("POST", "/buckets/{name}/promote-kept", long, reading(m.promoteKept)),
		change("PUT", "/buckets/{name}/backup", quick, reading(m.recordBackup)),
		change("PUT", "/restoring", quick, reading(m.setRestoring)),
		stream("/store/backup", admin, m.backup),
		change("POST", "/janitor", long, giving(m.janitor)),
	}
}

func (m *Manager) handler() http.Handler {
	mux := http.NewServeMux()
	for _, route := range m.routes() {
		if strings.Contains(route.pattern, client.Prefix) {
			route.serve = m.onlyLeader(route.serve)
		}
		mux.HandleFunc(route.pattern, m.only(route.role, route.serve))
	}
	for _, pattern := range page.Patterns {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { page.Files(m.config.Managers, w, r) })
	}
	mux.HandleFunc("/", m.only(reader, func(w http.ResponseWriter, r *http.Request) {
		refuse(w, &client.Problem{Code: client.CodeNotFound, Text: fmt.Sprintf("there is no %s %s", r.Method, r.URL.Path)})
	}))
	return mux
}

func healthz(context.Context, *http.Request) (map[string]string, error) {
	return map[string]string{"status": "ok"}, nil
}

// command refuses requests that change something while the manager closes.
func (m *Manager) command(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if closed(m.closing) {
			refuse(w, errClosing)
			return
		}
		next(w, r)
	}
}

// closed reports whether a channel is closed.
func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// errClosing refuses requests that come during Close.
var errClosing = &client.Problem{Code: client.CodeClosing, Text: "the manager is closing"}

// answer does the work, with a time limit, and sends its result.
func (m *Manager) answer(limit time.Duration, status int, job work) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		web.Extend(w, limit)
		ctx, cancel := context.WithTimeout(r.Context(), limit)
		defer cancel()
		out, err := job.do(ctx, r)
		if err != nil {
			refuse(w, err)
			return
		}
		web.Answer(w, status, out)
	}
}

func (m *Manager) addNode(ctx context.Context, _ *http.Request, node rebalance.Node) (rebalance.Member, error) {
	if err := addNode(ctx, m.cluster, node); err != nil {
		return rebalance.Member{}, err
	}
	return m.member(ctx, node.Name)
}

// addNode adds a node to the cluster.
func addNode(ctx context.Context, cluster *rebalance.Cluster, node rebalance.Node) error {
	optional := rebalance.NodeEdit{Agent: &node.Agent, External: &node.External, SystemPort: &node.SystemPort}
	if err := cmp.Or(checkAddr("addr", node.Addr), checkEdit(optional)); err != nil {
		return err
	}
	return cluster.AddNode(ctx, node)
}

func checkAddr(field, addr string) error {
	why := config.AddrProblem(addr)
	if field == "agent" {
		why = config.AgentProblem(addr)
	}
	if why != "" {
		return &web.FieldError{Field: field, Why: why}
	}
	return nil
}

func (m *Manager) editNode(ctx context.Context, r *http.Request, edit rebalance.NodeEdit) (rebalance.Member, error) {
	if err := checkEdit(edit); err != nil {
		return rebalance.Member{}, err
	}
	name := r.PathValue("name")
	if err := m.cluster.EditNode(ctx, name, edit); err != nil {
		return rebalance.Member{}, err
	}
	return m.member(ctx, name)
}

// editNodes edits several nodes at once.
func (m *Manager) editNodes(ctx context.Context, _ *http.Request, edits map[string]rebalance.NodeEdit) ([]rebalance.Member, error) {
	for _, edit := range edits {
		if err := checkEdit(edit); err != nil {
			return nil, err
		}
	}
	if err := m.cluster.EditNodes(ctx, edits); err != nil {
		return nil, err
	}
	members, err := m.cluster.Members(ctx)
	return slices.DeleteFunc(members, func(member rebalance.Member) bool { _, edited := edits[member.Name]; return !edited }), err
}

func checkEdit(edit rebalance.NodeEdit) error {
	if port := edit.SystemPort; port != nil && (*port < 0 || *port > math.MaxUint16) {
		return &web.FieldError{Field: "system_port", Why: fmt.Sprintf("%d must be 0 to %d", *port, math.MaxUint16)}
	}
	given := func(field string, addr *string) error {
		if addr == nil || *addr == "" {
			return nil
		}
		return checkAddr(field, *addr)
	}
	return cmp.Or(given("addr", &edit.Addr), given("agent", edit.Agent), given("external", edit.External))
}

func (m *Manager) removeNode(ctx context.Context, r *http.Request) (struct{}, error) {
	return struct{}{}, m.cluster.RemoveNode(ctx, r.PathValue("name"))
}

func (m *Manager) janitor(ctx context.Context, _ *http.Request) (client.Janitor, error) {
	report, err := m.cluster.Janitor(ctx)
	if err != nil {
		return client.Janitor{}, err
	}
	out := client.Janitor{JanitorReport: report, Problems: map[string][]string{}, Held: map[string][]rebalance.HeldVBucket{}}
	for _, b := range report.Buckets {
		note(out.Problems, out.Held, b.Name, b.Errs, b.Held)
	}
	missing, err := m.missing(ctx)
	for _, b := range missing {
		out.Problems[b.Name] = []string{b.String()}
	}
	return out, err
}

// note adds the problems of a bucket, if it has any.
func note(problems map[string][]string, held map[string][]rebalance.HeldVBucket, bucket string, errs []error, byVB map[uint16]error) {
	for _, err := range errs {
		problems[bucket] = append(problems[bucket], err.Error())
	}
	for _, h := range cluster.DescribeHolds(byVB) {
		problems[bucket], held[bucket] = append(problems[bucket], h.Reason), append(held[bucket], h)
	}
}

func (m *Manager) tree(ctx context.Context, _ *http.Request) (client.Process, error) {
	agents := m.cluster.AgentTrees(ctx) // agents first, because a hanging local supervisor would use up the remaining time
	root, err := m.cluster.Tree(ctx)
	tree := process(root)
	for _, agent := range agents {
		tree.Agents = append(tree.Agents, process(agent))
	}
	return tree, err
}

// process converts a node of the tree for an answer.
func process(n supervisor.Node) client.Process {
	p := client.Process{
		ID: n.ID, Kind: n.Kind, Supervisor: n.Type == supervisor.TypeSupervisor, State: n.State, Since: n.Since,
		Restarts: n.Restarts, Mailbox: n.MailboxLen,
	}
	if n.PID != nil {
		p.PID = n.PID.String()
	}
	if n.LastExit != nil {
		p.LastExit = n.LastExit.Error()
	}
	if n.Err != nil {
		p.Error = n.Err.Error()
	}
	for _, child := range n.Children {
		p.Children = append(p.Children, process(child))
	}
	return p
}
