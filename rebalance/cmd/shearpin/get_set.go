package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// Commands that read or write one document. They go to the nodes as any client does, so they need
// no manager.
type (
	getCommand struct{ documentFlags }
	setCommand struct {
		documentFlags

		Value   *string `arg:"" optional:"" help:"The document's new value. Default: standard input."`
		Durable bool    `help:"Wait until a majority of the copies have the document."`
	}
)

// documentFlags select a document and the way to reach it.
type documentFlags struct {
	Bucket string `arg:"" help:"The bucket."`
	Key    string `arg:"" help:"The document's key."`

	Collection string `placeholder:"SCOPE.NAME" help:"The document's collection, such as shop.carts. Default: the default collection."`

	accessFlags

	Timeout time.Duration `default:"10s" help:"Give up after this time (${default})."`
	JSON    bool          `name:"json" help:"Print the document as JSON, with its vbucket, node and CAS."`
}

// accessFlags say how to reach the nodes.
type accessFlags struct {
	Config string   `placeholder:"FILE" help:"The manager's or an agent's configuration, for node addresses, TLS and credentials. Default without --node: cluster.yaml, or the folder cluster."`
	Node   []string `placeholder:"HOST:PORT" help:"Nodes to ask for the map, instead of the configured ones."`
	User   string   `placeholder:"NAME" help:"Log in as this user, with the password in SHEARPIN_PASSWORD."`
	CA     string   `name:"ca" placeholder:"FILE" help:"Use TLS, and trust the certificates in this PEM file."`

	// needsConfig means that the configuration is read even if --node is given.
	needsConfig bool
}

// maxValue is the largest document value that KV engines accept, in bytes.
const maxValue = 20 << 20

func (f *documentFlags) validate() error {
	if scope, name, _ := strings.Cut(f.Collection, "."); f.Collection != "" && (scope == "" || name == "") {
		return badFlag("--collection", f.Collection, "must name a scope too, as in shop.carts or _default.carts")
	}
	return f.check(f.Bucket, f.Timeout)
}

func (f *accessFlags) check(bucket string, timeout time.Duration) error {
	for _, addr := range f.Node {
		if why := config.AddrProblem(addr); why != "" {
			return fmt.Errorf("--node: %s", why)
		}
	}
	switch {
	case bucket == "":
		return errors.New("the name of the bucket is empty")
	case timeout <= 0:
		return checkPositive("--timeout", timeout)
	case f.User != "" && os.Getenv(passwordVariable) == "":
		return badFlag("--user", f.User, "needs the password in "+passwordVariable)
	}
	return cmp.Or(checkPath("--config", f.Config), checkPath("--ca", f.CA))
}

// options returns the KV client options for reaching the bucket. It starts from the manager's
// configuration file, where that is needed, and applies the command-line flags on top.
func (f *accessFlags) options(ctx context.Context, bucket string, timeout time.Duration) (o kvclient.Options, err error) {
	if f.Config != "" || len(f.Node) == 0 || f.needsConfig {
		if o, err = f.configuredOptions(ctx); err != nil {
			return o, err
		}
	}
	o.Bucket = bucket
	o.Timeout = timeout
	o.Seeds = append(o.Seeds, f.Node...)
	if f.User != "" {
		o.Credentials = kv.Credentials{User: f.User, Password: os.Getenv(passwordVariable)}
	}
	if f.CA != "" {
		o.TLS, err = trustCA(f.CA)
	}
	return o, err
}

// membersTimeout is the timeout for asking the manager for the cluster's current nodes. It is
// short, because without an answer the command uses the nodes in the configuration file, which are
// nearly always enough to reach the cluster.
const membersTimeout = time.Second

// manager returns the flags for reaching the manager that uses the same configuration file as this
// command.
func (f *accessFlags) manager() *managerFlags { return &managerFlags{Config: f.Config} }

// configuredOptions reads the manager's configuration file, and returns KV client options with the
// same credentials and TLS settings that the manager uses. Unless --node is given, it also fills in
// the nodes' addresses. A command that needs no manager also accepts an agent's file.
func (f *accessFlags) configuredOptions(ctx context.Context) (o kvclient.Options, err error) {
	file, err := config.Load(f.manager().choice().file)
	if err != nil {
		agent, notAgents := config.LoadAgent(f.manager().choice().file)
		if notAgents != nil || f.needsConfig {
			return o, err
		}
		file = agent.ForClients()
	}
	c, err := file.Cluster(slog.New(slog.DiscardHandler))
	if err != nil {
		return o, err
	}
	o = kvclient.Options{Credentials: c.Credentials, Mechanisms: c.Mechanisms, AllowPlainAuth: c.AllowPlainAuth}
	if c.TLSSource != nil {
		if o.TLS, err = c.TLSSource(); err != nil {
			return o, err
		}
	}
	if len(f.Node) > 0 {
		return o, nil
	}
	// The cluster's nodes may have changed since the configuration file was written, so ask the
	// manager for the current nodes, if it is running.
	ctx, cancel := context.WithTimeout(ctx, membersTimeout)
	defer cancel()
	if api, err := f.manager().connect(); err == nil {
		defer api.Close()
		members, _ := api.Nodes(ctx)
		for _, member := range members {
			if member.Membership == rebalance.Active {
				o.Seeds = append(o.Seeds, member.Addr)
			}
		}
	}
	// Use the nodes in the configuration file only as a last resort, if the manager has listed
	// none. The file may still name a node that has since been removed, and now belongs to another
	// cluster.
	if len(o.Seeds) == 0 {
		for _, node := range c.Nodes {
			o.Seeds = append(o.Seeds, node.Addr)
		}
	}
	return o, nil
}

// documentJSON is what get and set print as JSON. The CAS is a string, because many parsers would
// round it.
type documentJSON struct {
	Key   string `json:"key"`
	VB    uint16 `json:"vb"`
	Node  string `json:"node"`
	CAS   uint64 `json:"cas,string"`
	Flags uint32 `json:"flags"`
	// Text holds the value if it is valid UTF-8. Otherwise the value is in Bytes.
	Text  *string `json:"value,omitempty"`
	Bytes []byte  `json:"value_base64,omitempty"`
}

// findBucket fails if the nodes report that the bucket doesn't exist. Without this check, the KV
// client would wait for the bucket to be created. That is unhelpful on a command line, where the
// name is more likely to be mistyped.
func findBucket(ctx context.Context, bucket *kvclient.Client, name string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := bucket.Map(ctx)
	if failed, ok := errors.AsType[*kv.ConnectError](err); ok &&
		failed.Step == kv.StepSelectBucket && errors.Is(failed, mcbp.StatusKeyNotFound) {
		return fmt.Errorf("none of the reachable nodes has the bucket %q", name)
	}
	return nil
}

// connect returns a client for the bucket. The client only asks the nodes to enable collections if
// the command names a collection.
func (f *documentFlags) connect(options kvclient.Options) *route.Client {
	var features []mcbp.Feature
	if f.Collection != "" {
		features = []mcbp.Feature{mcbp.FeatureXerror, mcbp.FeatureJSON, mcbp.FeatureCollections}
	}
	bucket := route.New(route.Options(options), features...)
	bucket.AwaitAdmission()
	return bucket
}

// wireKey returns the key in the form that is sent to the node. If a collection is given, the key
// is prefixed with the collection's ID.
func (f *documentFlags) wireKey(ctx context.Context, bucket *route.Client) (key string, err error) {
	if f.Collection == "" {
		return f.Key, nil
	}
	err = bucket.Follow(ctx, f.Key, route.Read, func(ctx context.Context, node *kv.Client, _ uint16) error {
		answer, err := node.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpGetCollectionID, Value: []byte(f.Collection)})
		if err != nil {
			return err
		}
		const manifestUID, id = 8, 4 // the sizes of the extras
		if answer.Status() != mcbp.StatusSuccess || len(answer.Extras()) != manifestUID+id {
			return &kv.StatusError{Op: mcbp.OpGetCollectionID, Status: answer.Status()}
		}
		key = string(mcbp.AppendCollectionID(nil, binary.BigEndian.Uint32(answer.Extras()[manifestUID:]))) + f.Key
		return nil
	})
	return key, err
}

// explain rewords the errors that mean that something doesn't exist.
func (f *documentFlags) explain(err error) error {
	var missing string
	switch {
	case errors.Is(err, mcbp.StatusUnknownScope), errors.Is(err, mcbp.StatusUnknownCollection):
		missing = fmt.Sprintf("collection %q", f.Collection)
		if f.Collection == "" {
			missing = "default collection"
		}
	case !errors.Is(err, mcbp.StatusKeyNotFound):
		return err
	case f.Collection == "":
		missing = fmt.Sprintf("document %q", f.Key)
	default:
		missing = fmt.Sprintf("document %q in %s", f.Key, f.Collection)
	}
	return &client.Problem{Code: client.CodeNotFound, Text: fmt.Sprintf("bucket %q has no %s", f.Bucket, missing)}
}

// request runs one get or set against the node with the document's active vbucket, prints the
// result, and returns the exit status. The key that it passes to the send callback already has any
// collection prefix: see [documentFlags.wireKey].
func (f *documentFlags) request(
	s streams, send func(ctx context.Context, bucket *route.Client, key string) (kv.Item, error), show func(documentJSON, []byte),
) int {
	if hasInvalidUTF8(s.args) {
		return fail(errors.New("arguments must be UTF-8; pass binary values on standard input"), exitUsage, s)
	}
	ctx, done := interruptible(s)
	defer done()
	options, err := f.options(ctx, f.Bucket, f.Timeout)
	if err != nil {
		return reportError(err, exitUsage, f.JSON, s)
	}
	bucket := f.connect(options)
	defer bucket.Close()
	if err := findBucket(ctx, (*kvclient.Client)(bucket), f.Bucket); err != nil {
		return reportError(err, exitFailed, f.JSON, s)
	}
	var item kv.Item
	key, err := f.wireKey(ctx, bucket)
	if err == nil {
		item, err = send(ctx, bucket, key)
	}
	var m *route.Map
	if err = f.explain(err); err == nil {
		m, err = bucket.Map(ctx)
	}
	if err == nil {
		doc := documentJSON{Key: f.Key, VB: m.VBucketOf(f.Key), CAS: item.CAS, Flags: item.Flags}
		doc.Node, _ = m.Active(doc.VB)
		show(doc, item.Value)
	}
	return (&managerFlags{JSON: f.JSON}).status(err, s)
}

func (c *getCommand) run(s streams) int {
	get := func(ctx context.Context, bucket *route.Client, key string) (item kv.Item, err error) {
		err = bucket.Follow(ctx, c.Key, route.Read, func(ctx context.Context, node *kv.Client, vb uint16) (err error) {
			item, err = node.Get(ctx, vb, key)
			return err
		})
		return item, err
	}
	return c.request(s, get, func(doc documentJSON, value []byte) {
		switch {
		case c.JSON && utf8.Valid(value):
			doc.Text = new(string(value))
			printJSON(s.out, doc)
		case c.JSON:
			doc.Bytes = value
			printJSON(s.out, doc)
		case isTerminal(s.out): // the value is untrusted, so escape it
			fmt.Fprintln(s.out, printable.Text(strings.ToValidUTF8(strings.TrimSuffix(string(value), "\n"), "\uFFFD")))
		default:
			fmt.Fprintf(s.out, "%s", value)
		}
	})
}

func (c *setCommand) run(s streams) int {
	return c.request(s, func(ctx context.Context, bucket *route.Client, key string) (item kv.Item, err error) {
		if item.Value, err = c.value(ctx, s); err != nil {
			return item, err
		}
		item.Flags = formatOf(item.Value)
		kind, set := route.PlainWrite, (*kv.Client).Set
		if c.Durable {
			kind, set = route.DurableWrite, (*kv.Client).SetDurably
		}
		err = bucket.Follow(ctx, c.Key, kind, func(ctx context.Context, node *kv.Client, vb uint16) error {
			token, err := set(node, ctx, vb, key, item.Value, 0, item.Flags, 0)
			item.CAS = token.CAS
			return err
		})
		return item, err
	}, func(doc documentJSON, value []byte) {
		printResult(s, c.JSON, doc, fixedText[documentJSON]("wrote %d bytes to vb %d on %s", len(value), doc.VB, doc.Node))
	})
}

// value returns the document's value: the command-line argument, or else all of standard input. It
// rejects empty standard input, because that usually means that an earlier command in the pipeline
// has failed, not that the user wants an empty document.
func (c *setCommand) value(ctx context.Context, s streams) ([]byte, error) {
	if c.Value != nil {
		return []byte(*c.Value), nil
	}
	if isTerminal(s.in) {
		fmt.Fprintln(s.err, "Type the value, and end it with Ctrl-D.")
	}
	var value []byte
	read := make(chan error, 1)
	go func() { // the read can't be cancelled, but ends with the process
		var err error
		value, err = io.ReadAll(io.LimitReader(s.in, maxValue+1))
		read <- err
	}()
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case err := <-read:
		switch {
		case err != nil:
			return nil, fmt.Errorf("standard input: %w", err)
		case len(value) == 0:
			return nil, errors.New(`standard input is empty; for an empty document, give "" as the value`)
		case len(value) > maxValue:
			return nil, fmt.Errorf("standard input exceeds the maximum document size of %d MiB", maxValue>>20)
		}
		return value, nil
	}
}

// formatOf returns the document flags that tell SDKs how to decode value.
func formatOf(value []byte) uint32 {
	const isJSON, isBinary, isText = 2 << 24, 3 << 24, 4 << 24
	switch {
	case !utf8.Valid(value):
		return isBinary
	case json.Valid(value):
		return isJSON
	}
	return isText
}
