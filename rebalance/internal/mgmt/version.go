package mgmt

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv/stat"
)

// This file reports the engines' version. DCP connectors request that version before they open a
// stream, and fail if they don't get it.

// errSilent means that no engine has reported the information that a client asked for, such as the
// server version. The client has to retry.
var errSilent = errors.New("no node answers")

// version returns the version of the oldest engine, since clients use the same features
// on all nodes.
func (s *Server) version(ctx context.Context, _ string) ([]byte, error) {
	engines, err := s.source.Engines(ctx, "")
	if err != nil {
		return nil, err
	}
	var oldest string
	for _, engine := range engines {
		if engine.IsFailedOver {
			continue
		}
		current := engine.Stats[stat.Version]
		if n := versionNumbers(current); n != nil && (oldest == "" || slices.Compare(n, versionNumbers(oldest)) < 0) {
			oldest = current
		}
	}
	if oldest == "" {
		return nil, errSilent
	}
	return json.Marshal(map[string]any{
		"implementationVersion": oldest,
		// couchbase-cli needs these fields. If no pool is listed, it assumes that the cluster
		// hasn't been initialised.
		"pools": []map[string]string{{"name": "default", "uri": "/pools/default"}}, "isEnterprise": false,
	})
}

// versionNumbers returns the numbers at the beginning of a version such as 7.6.2-3721-enterprise.
func versionNumbers(version string) (all []int) {
	for word := range strings.FieldsFuncSeq(version, func(r rune) bool { return r == '.' || r == '-' }) {
		n, err := strconv.Atoi(word)
		if err != nil {
			break
		}
		all = append(all, n)
	}
	return all
}
