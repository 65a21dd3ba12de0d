package nodeagent

import (
	"context"
	"encoding/json"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// save answers a wire.SaveRequest.
func (h *Host) save(ctx context.Context, _ string, args json.RawMessage) (any, error) {
	var what workercmd.Save
	if err := unmarshal(args, &what); err != nil {
		return nil, err
	}
	folder := ""
	if h.State != "" {
		folder = filepath.Join(filepath.Dir(h.State), "diverged")
	}
	return backup.SaveDiverged(ctx, h.Own(), folder, what)
}
