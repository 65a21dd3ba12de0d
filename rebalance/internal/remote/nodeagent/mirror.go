package nodeagent

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/mirror"
)

// mirrorSuffix turns the path of the state file into that of the agent's [mirror.File].
const mirrorSuffix = ".records"

// openMirror never fails, because the agent works without its copy of the store's records.
func (s *server) openMirror() {
	path := s.State
	if path != "" {
		path += mirrorSuffix
	}
	var err error
	if s.mirror, err = mirror.OpenFile(path); err != nil {
		s.Log.Warn("records_unreadable", "err", err)
	}
}

func (s *server) mirrorToken() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leadership.MirroredSince
}

// recall answers a wire.RecallRequest.
func (s *server) recall(context.Context, string, struct{}) (any, error) {
	return s.mirror.Read(s.mirrorToken()), nil
}

// updateMirror answers a wire.MirrorRequest.
func (s *server) updateMirror(_ context.Context, _ string, changes mirror.Copy) (any, error) {
	return nil, s.mirror.Update(s.mirrorToken(), changes)
}
