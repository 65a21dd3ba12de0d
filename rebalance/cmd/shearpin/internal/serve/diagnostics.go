package serve

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/collect"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/util/release"
	"github.com/shearpin/shearpin/supervisor"
)

// This file serves the data for bug reports, which shearpin collect requests.

// diagnostics returns the functions that write the parts of a bug report, keyed by the last element
// of each part's URL path.
func (m *Manager) diagnostics() map[string]func(ctx context.Context, w io.Writer) error {
	return map[string]func(ctx context.Context, w io.Writer) error{
		"version":       func(_ context.Context, w io.Writer) error { return Version(w) },
		"configuration": func(_ context.Context, w io.Writer) error { return m.configuration.current().Write(w) },
		"log":           func(_ context.Context, w io.Writer) error { return m.tail.writeTo(w) },
		"goroutines":    func(_ context.Context, w io.Writer) error { return pprof.Lookup("goroutine").WriteTo(w, 2) },
		"replications":  m.writeReplications,
		"nodes":         m.writeNodes,
		"engines":       m.writeEngineLogs,
	}
}

// diagnose serves one part of a bug report, as plain text. If only some of the text could be
// collected, for example because a node hangs, a response header says so.
func (m *Manager) diagnose(w http.ResponseWriter, r *http.Request) {
	parts := m.diagnostics()
	write, known := parts[r.PathValue("part")]
	if !known {
		refuse(w, &client.Problem{
			Code: client.CodeNotFound, Field: "part", Value: r.PathValue("part"),
			Text: "there are only " + strings.Join(slices.Sorted(maps.Keys(parts)), ", "),
		})
		return
	}
	web.Extend(w, quick)
	ctx, cancel := context.WithTimeout(r.Context(), quick)
	defer cancel()
	select { // each may need some 100 MiB for a moment
	case m.diagnosing <- struct{}{}:
		defer func() { <-m.diagnosing }()
	case <-ctx.Done():
		refuse(w, &client.Problem{Code: client.CodeBusy, Text: "other requests are already collecting diagnostics"})
		return
	}
	var text bytes.Buffer
	file := m.configuration.current()
	hide := collect.Hider(append(m.config.Secrets(), file.Secrets()...))
	if err := write(ctx, &text); err != nil {
		if text.Len() == 0 {
			refuse(w, err)
			return
		}
		w.Header().Set(client.IncompleteHeader, strconv.QuoteToASCII(truncate(string(hide([]byte(err.Error()))), maxAudited)))
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	_, _ = w.Write(hide(text.Bytes())) // fails only if the client has disconnected
}

// Version writes the program's build information and platform.
func Version(w io.Writer) error {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return errors.New("this program was built without version information")
	}
	_, err := fmt.Fprintf(w, "%s, %s/%s, %d processors, %s\n%s",
		release.Name, runtime.GOOS, runtime.GOARCH, runtime.GOMAXPROCS(0), time.Now().Format(time.RFC3339), info)
	return err
}

// writeReplications writes the flight recorder of each replication. For a replication that is down,
// it writes the recording of the last crash.
func (m *Manager) writeReplications(ctx context.Context, w io.Writer) error {
	for _, r := range m.cluster.Replications(ctx) {
		s := r.Status
		fmt.Fprintf(w, "%q %s→%s/%d %s, %d streams, %d operations waiting\n",
			r.Bucket, s.Producer, r.Consumer, s.Conn, s.State, len(s.Streams), s.Backlog)
		if r.Err != nil {
			fmt.Fprintf(w, "  unknown: %v\n", r.Err)
		}
		flight := r.Flight
		if s.LastError != nil {
			fmt.Fprintf(w, "  last error: %v\n", s.LastError)
			if crash, ok := errors.AsType[*dcp.CrashError](s.LastError); ok && flight == nil {
				flight = crash.Flight
			}
		}
		for _, event := range flight {
			fmt.Fprintf(w, "  %v\n", event)
		}
	}
	return nil
}

func (m *Manager) writeNodes(ctx context.Context, w io.Writer) error {
	status, err := m.cluster.Status(ctx)
	if err != nil {
		return err
	}
	return collect.Nodes(ctx, m.nodesOf(status), w)
}

func (m *Manager) writeEngineLogs(ctx context.Context, w io.Writer) error {
	status, err := m.cluster.Status(ctx)
	if err != nil {
		return err
	}
	var nodes []string
	for _, member := range status.Members {
		nodes = append(nodes, member.Name)
	}
	return collect.EngineLogs(ctx, nodes, m.cluster.EngineLog, w)
}

// nodesOf lists the members with the buckets that they have.
func (m *Manager) nodesOf(status rebalance.Status) (nodes []collect.Node) {
	for _, member := range status.Members {
		var buckets []string
		for _, bucket := range status.Buckets {
			if _, has := bucket.Map.Nodes[member.Name]; has {
				buckets = append(buckets, bucket.Name)
			}
		}
		nodes = append(nodes, collect.Node{
			Name:    member.Name,
			Buckets: func(context.Context) ([]string, error) { return buckets, nil },
			Stats: func(ctx context.Context, bucket, group string, each func(key, value string)) error {
				return m.cluster.NodeStats(ctx, member.Name, bucket, group, each)
			},
		})
	}
	return nodes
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

// process converts a node of the supervision tree to its API form.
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

// tailSize is how much of the log is kept for bug reports, in bytes.
const tailSize = 2 << 20

// tail keeps the last lines of a log.
type tail struct {
	mu   sync.Mutex
	text []byte
}

// keepTail returns a logger that also keeps its last lines. They are kept from level info up, even
// if the log itself has a higher level.
func keepTail(ctx context.Context, log *slog.Logger) (*slog.Logger, *tail) {
	level := slog.LevelInfo
	if log.Enabled(ctx, slog.LevelDebug) {
		level = slog.LevelDebug
	}
	t := &tail{}
	return slog.New(slog.NewMultiHandler(log.Handler(), slog.NewJSONHandler(t, &slog.HandlerOptions{Level: level}))), t
}

// Write stores one log line.
func (t *tail) Write(line []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.text)+len(line) > tailSize {
		rest := t.text[len(t.text)/2:]
		rest = rest[bytes.IndexByte(rest, '\n')+1:]
		t.text = append(make([]byte, 0, tailSize), rest...)
	}
	if len(t.text)+len(line) <= tailSize {
		t.text = append(t.text, line...)
	}
	return len(line), nil
}

// writeTo writes the lines that were kept.
func (t *tail) writeTo(w io.Writer) error {
	t.mu.Lock()
	text := bytes.Clone(t.text)
	t.mu.Unlock()
	_, err := w.Write(text)
	return err
}
