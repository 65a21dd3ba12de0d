package mgmt

import (
	"cmp"
	"context"
	"encoding/json"
	"net"
	"strings"
)

// memberInfo describes a node as couchbase-cli expects it.
type memberInfo struct {
	nodeInfo
	// OTPNode must have the form name@host.
	OTPNode    string `json:"otpNode"`
	Configured string `json:"configuredHostname"`
	Membership string `json:"clusterMembership"`
}

// nodes lists the cluster's members. Their addresses are those of the engines, because nodes have
// no management port of their own.
func (s *Server) nodes(ctx context.Context, _ string) ([]byte, error) {
	engines, err := s.source.Engines(ctx, "")
	if err != nil {
		return nil, err
	}
	members := []memberInfo{}
	for _, e := range engines {
		m := memberInfo{nodeInfo: e.info(), OTPNode: e.Name, Configured: e.Addr, Membership: "active"}
		m.Status, m.Version = "healthy", cmp.Or(m.Version, "unknown") // couchbase-cli would take "" for the oldest version
		if host, _, _ := net.SplitHostPort(e.Addr); !strings.Contains(e.Name, "@") {
			m.OTPNode += "@" + host
		}
		if e.IsDown {
			m.Status = "unhealthy"
		}
		if e.IsFailedOver {
			m.Membership = "inactiveFailed"
		}
		members = append(members, m)
	}
	return json.Marshal(map[string]any{"name": "default", "nodes": members})
}
