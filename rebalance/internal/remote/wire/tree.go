package wire

import (
	"cmp"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/supervisor"
)

// Branch is one process of an agent's supervision tree. A tree is a list in which each supervisor
// is followed by its descendants.
type Branch struct {
	// Depth is 0 for the root.
	Depth      int           `json:"depth"`
	ID         string        `json:"id"`
	Kind       string        `json:"kind,omitempty"`
	Supervisor bool          `json:"supervisor,omitempty"`
	State      string        `json:"state"`
	Since      time.Time     `json:"since"`
	Restarts   int           `json:"restarts,omitempty"`
	Mailbox    int           `json:"mailbox,omitempty"`
	LastExit   *errdata.Data `json:"last_exit,omitempty"`
	// Error is the reason why the process's children could not be listed.
	Error *errdata.Data `json:"error,omitempty"`
}

// maxDepth is far deeper than any real tree. It bounds the recursion of code that walks
// a decoded tree.
const maxDepth = 32

// EncodeTree returns a tree as plain data.
func EncodeTree(root supervisor.Node, errs *errdata.Codecs) (all []Branch) {
	var add func(n supervisor.Node, depth int)
	add = func(n supervisor.Node, depth int) {
		all = append(all, Branch{
			Depth: depth, ID: cmp.Or(n.ID, n.Name, n.Kind), Kind: n.Kind, Supervisor: n.Type == supervisor.TypeSupervisor, State: n.State,
			Since: n.Since, Restarts: n.Restarts, Mailbox: n.MailboxLen, LastExit: errs.Encode(n.LastExit), Error: errs.Encode(n.Err),
		})
		for _, child := range n.Children {
			add(child, depth+1)
		}
	}
	add(root, 0)
	return all
}

// DecodeTree rebuilds a supervision tree from the list that [EncodeTree] has made. The processes in
// the result have no PIDs. An entry whose parent is missing from the list is dropped.
func DecodeTree(all []Branch, errs *errdata.Codecs) (root supervisor.Node) {
	var above []*supervisor.Node
	for _, b := range all {
		n := supervisor.Node{
			Err: errs.Decode(b.Error),
			ID:  b.ID, Kind: b.Kind, State: b.State, Since: b.Since, Restarts: b.Restarts,
			MailboxLen: b.Mailbox, LastExit: errs.Decode(b.LastExit),
		}
		if b.Supervisor {
			n.Type = supervisor.TypeSupervisor
		}
		switch {
		case above == nil:
			root, above = n, []*supervisor.Node{&root}
		case b.Depth > 0 && b.Depth <= min(len(above), maxDepth):
			parent := above[b.Depth-1]
			parent.Children = append(parent.Children, n)
			above = append(above[:b.Depth], &parent.Children[len(parent.Children)-1])
		}
	}
	return root
}
