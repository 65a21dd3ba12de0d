package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/collect"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
)

// collectCommand creates the archive for a bug report. If the manager doesn't answer, the command
// queries the nodes directly and reads the store.
type collectCommand struct {
	managerFlags

	File string `arg:"" help:"The zip file to write. An existing file is not replaced."`
}

const (
	// collectTimeout is the timeout for the whole archive, and pingTimeout is the timeout for the
	// manager's first response.
	collectTimeout = time.Minute
	pingTimeout    = 15 * time.Second // a lookup may wait for two dead name servers
)

func (c *collectCommand) run(s streams) int {
	file, err := os.OpenFile(c.File, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, os.ErrExist) {
		err = fmt.Errorf("%s exists; choose another name", c.File)
	}
	if err != nil {
		return c.status(err, s)
	}
	ctx, done := interruptible(s) // after an interrupt, the parts collected so far are kept
	defer done()
	ctx, cancel := context.WithTimeoutCause(ctx, collectTimeout, fmt.Errorf("the whole collection took more than %v", collectTimeout))
	defer cancel()
	missing, err := c.collect(ctx, file)
	if err = errors.Join(err, file.Close()); err != nil {
		return c.status(errors.Join(err, os.Remove(c.File)), s)
	}
	if c.JSON {
		printJSON(s.out, map[string]any{"file": c.File, "missing": append([]collect.Missing{}, missing...)})
		return exitComplete
	}
	screen := console.New(s.out, false)
	for _, m := range missing {
		screen.Step("missing: " + m.String())
	}
	screen.Step(fmt.Sprintf("wrote %s; it contains node names, node addresses and bucket names, but no passwords, tokens or documents",
		c.File))
	return exitComplete
}

// collect writes the archive.
func (c *collectCommand) collect(ctx context.Context, w io.Writer) ([]collect.Missing, error) {
	var secrets []string
	parts := []collect.Part{{Name: "command/version.txt", Write: func(_ context.Context, w io.Writer) error { return serve.Version(w) }}}
	var file *config.Config
	if path := c.choice().file; path != "" {
		var err error
		file, err = config.Load(path)
		parts = append(parts, collect.Part{Name: "command/configuration.yaml", Write: func(_ context.Context, w io.Writer) error {
			if err != nil {
				return err // safe to include: the error quotes no values
			}
			return file.Write(w)
		}})
		if err == nil {
			secrets = file.Secrets()
		}
	}
	if c.Token != "" {
		if token, err := config.ReadToken(c.Token); err == nil {
			secrets = append(secrets, token)
		}
	}
	api, err := c.client()
	if err == nil {
		defer api.Close()
		err = ping(ctx, api)
	}
	if err == nil || hasCode(err, client.CodeNotLeader) {
		parts = append(parts, fromAnyManager(api)...)
	}
	if err == nil {
		parts = append(parts, fromLeader(api)...)
	} else {
		parts = append(parts, collect.Part{Name: "manager", Write: func(context.Context, io.Writer) error { return err }})
		if file != nil {
			parts = append(parts, withoutManager(file)...)
		}
	}
	about := fmt.Sprintf("Collected by shearpin at %s.\n", time.Now().Format(time.RFC3339))
	return collect.Archive(ctx, w, about, parts, collect.Hider(secrets))
}

// ping returns an error if the manager doesn't answer, or rejects our token.
func ping(ctx context.Context, api *client.Client) error {
	ctx, cancel := context.WithTimeoutCause(ctx, pingTimeout, fmt.Errorf("the manager is not responding: no answer within %v", pingTimeout))
	defer cancel()
	_, err := api.Throttle(ctx) // this request checks the token, but involves no node
	return err
}

// fromAnyManager returns the files for the diagnostic archive that any manager can provide, even a
// standby.
func fromAnyManager(api *client.Client) []collect.Part {
	return []collect.Part{
		managerPart(api, "version.txt", client.Prefix+"/diagnostics/version"),
		managerPart(api, "configuration.yaml", client.Prefix+"/diagnostics/configuration"),
		managerPart(api, "log.jsonl", client.Prefix+"/diagnostics/log"),
		managerPart(api, "goroutines.txt", client.Prefix+"/diagnostics/goroutines"),
		managerPart(api, "metrics.txt", "/metrics"),
	}
}

// fromLeader returns the files for the diagnostic archive that describe the cluster, and so must
// come from the leading manager.
func fromLeader(api *client.Client) []collect.Part {
	return []collect.Part{
		managerPart(api, "status.json", client.Prefix+"/status"),
		managerPart(api, "nodes.json", client.Prefix+"/nodes"),
		managerPart(api, "tree.json", client.Prefix+"/tree"),
		managerPart(api, "reports.json", client.Prefix+"/reports"),
		managerPart(api, "retry.json", client.Prefix+"/retry"),
		managerPart(api, "throttle.json", client.Prefix+"/throttle"),
		managerPart(api, "events.jsonl", client.Prefix+"/events"),
		managerPart(api, "replications.txt", client.Prefix+"/diagnostics/replications"),
		managerPart(api, "node-stats.jsonl", client.Prefix+"/diagnostics/nodes"),
		managerPart(api, "engine-logs.txt", client.Prefix+"/diagnostics/engines"),
		{Name: "manager/maps.jsonl", Write: func(ctx context.Context, w io.Writer) error { return readMaps(ctx, api, w) }},
	}
}

// managerPart returns an archive part that contains the manager's response for path. The response
// is not decoded, because the manager may be newer than this command.
func managerPart(api *client.Client, name, path string) collect.Part {
	return collect.Part{Name: "manager/" + name, Write: func(ctx context.Context, w io.Writer) error { return api.Copy(ctx, path, w) }}
}

// readMaps writes the map of each bucket on a line.
func readMaps(ctx context.Context, api *client.Client, w io.Writer) error {
	buckets, err := api.Buckets(ctx)
	if err != nil {
		return err
	}
	lines := json.NewEncoder(w)
	for _, bucket := range buckets {
		chains, err := api.Map(ctx, bucket.Name)
		if err != nil {
			return fmt.Errorf("bucket %q: %w", bucket.Name, err)
		}
		if err := lines.Encode(map[string]any{"bucket": bucket.Name, "map": chains}); err != nil {
			return err
		}
	}
	return nil
}

// withoutManager returns the parts that can be collected without a manager.
func withoutManager(file *config.Config) []collect.Part {
	return []collect.Part{
		{Name: "store.jsonl", Write: func(ctx context.Context, w io.Writer) error {
			if file.Etcd != nil {
				return errors.New("the store is in etcd, so it can only be collected through the leading manager")
			}
			return collect.Store(ctx, file.Resolve(file.Store), w)
		}},
		{Name: "node-stats.jsonl", Write: func(ctx context.Context, w io.Writer) error {
			options, err := file.Cluster(slog.New(slog.DiscardHandler))
			if err != nil {
				return err
			}
			return askNodes(ctx, options, w)
		}},
	}
}

// askNodes queries the configured nodes directly, and writes their statistics to w.
func askNodes(ctx context.Context, options rebalance.Config, w io.Writer) error {
	var nodes []collect.Node
	for _, node := range options.Nodes {
		nodes = append(nodes, collect.Direct(kv.Endpoint{
			Node: node.Name, Addr: node.Addr, TLSSource: options.TLSSource, Credentials: options.Credentials,
			Mechanisms: options.Mechanisms, AllowPlainAuth: options.AllowPlainAuth,
		}))
	}
	return collect.Nodes(ctx, nodes, w)
}
