package serve

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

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

func (m *Manager) removeNode(ctx context.Context, r *http.Request, removal rebalance.Removal) (struct{}, error) {
	return struct{}{}, m.cluster.RemoveNodeWith(ctx, r.PathValue("name"), removal)
}

// member looks a node up in the store. It returns the zero Member for an unknown node.
func (m *Manager) member(ctx context.Context, name string) (rebalance.Member, error) {
	members, err := m.cluster.Members(ctx)
	for _, member := range members {
		if member.Name == name {
			return member, err
		}
	}
	return rebalance.Member{}, err
}
