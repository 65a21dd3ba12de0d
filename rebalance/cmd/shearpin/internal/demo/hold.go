package demo

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Held says how to reach the cluster that --hold keeps running.
type Held struct {
	Nodes    []HeldNode `json:"nodes"`
	User     string     `json:"user"`
	Password string     `json:"password"`
	Bucket   string     `json:"bucket"`
	// Map has one chain of node names per vbucket, the active first.
	Map vbmap.Map `json:"map"`
	// Acked is the path of a file that lists which values a read of each document may return. It
	// has one line per document, with the key, the last acknowledged value, and the values of any
	// later writes that got no response. The file is removed when the demo ends.
	Acked string `json:"acked"`
	// Control is the manager's control socket, as in shearpin status --control SOCKET; empty if the
	// manager is not a separate process.
	Control string `json:"control,omitempty"`
	// Page is a link to the manager's page, with the token; empty without --page.
	Page string `json:"page,omitempty"`
}

// Format implements fmt.Formatter. It prints the user and the nodes, and leaves out the password,
// which only appears when a Held is encoded as JSON.
func (h Held) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "held for %s: %v", h.User, h.Nodes) }

// HeldNode is a node of the cluster that --hold keeps running after the demo.
type HeldNode struct {
	Name string `json:"name"`
	Addr string `json:"addr"`
}

// ackedLine is one line of the file [Held].Acked.
type ackedLine struct {
	Key        string   `json:"key"`
	Value      string   `json:"value"`
	Unanswered []string `json:"unanswered,omitempty"`
}

// ErrNotUp is returned by [Demo.Held] if the demo has no running cluster, either because the
// cluster failed to start or because it has been closed.
var ErrNotUp = errors.New("no cluster is up")

// Held returns the details of the cluster that --hold keeps running. It also writes the expected
// value of each document to a temporary file: see [Held].Acked.
func (d *Demo) Held(ctx context.Context) (*Held, error) {
	if !d.up {
		return nil, ErrNotUp
	}
	chains, err := d.deployment.chains(ctx)
	if err != nil {
		return nil, err
	}
	file, err := os.CreateTemp("", "shearpin-demo-*.jsonl")
	if err != nil {
		return nil, fmt.Errorf("file of acknowledged documents: %w", err)
	}
	d.acked = file.Name()
	if err := errors.Join(d.writeAcked(file), file.Close()); err != nil {
		return nil, fmt.Errorf("file of acknowledged documents: %w", err)
	}
	held := &Held{
		User: d.credentials.User, Password: d.credentials.Password,
		Bucket: bucket, Map: chains, Acked: d.acked,
	}
	if mp, ok := d.deployment.(*multiProcess); ok {
		held.Control, held.Page = mp.manager.Socket, mp.manager.Page
	}
	for _, node := range d.deployment.nodes() {
		held.Nodes = append(held.Nodes, HeldNode(node))
	}
	return held, nil
}

// writeAcked writes a line for every document with an acknowledged version.
func (d *Demo) writeAcked(w io.Writer) error {
	buffered := bufio.NewWriter(w)
	lines := json.NewEncoder(buffered)
	ledger, content := d.corpus.Ledger, d.corpus.Content
	for doc := range ledger.Docs() {
		acked := ledger.Acknowledged(doc)
		if acked == 0 {
			continue
		}
		line := ackedLine{Key: content.Key(doc), Value: string(content.Value(doc, acked))}
		if from, to, ok := ledger.Unanswered(doc); ok {
			for version := from; version <= to; version++ {
				line.Unanswered = append(line.Unanswered, string(content.Value(doc, version)))
			}
		}
		if err := lines.Encode(line); err != nil {
			return err
		}
	}
	return buffered.Flush()
}

// removeAcked deletes the file of acknowledged documents, if there is one.
func (d *Demo) removeAcked() error {
	if d.acked == "" {
		return nil
	}
	err := os.Remove(d.acked)
	d.acked = ""
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
