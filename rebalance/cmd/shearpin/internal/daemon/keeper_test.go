package daemon

import (
	"context"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// keeperLog runs a keeper for a second of virtual time.
func keeperLog(t *testing.T, config *Config) string {
	var log strings.Builder
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		NewKeeper(config).Run(ctx, slog.New(slog.NewTextHandler(&log, nil)))
	})
	return log.String()
}

// An agent often starts before its engine.
func TestAnEngineThatIsNotRunningCausesNoWarning(t *testing.T) {
	starting, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { require.NoError(t, starting.Close()) }()
	go func() { // an engine closes connections while it starts
		for conn, err := starting.Accept(); err == nil; conn, err = starting.Accept() {
			_ = conn.Close()
		}
	}()
	config := &Config{Command: Embedded, Folder: t.TempDir(), Local: starting.Addr().String()}
	assert.Regexp(t, `^\S+ level=INFO .*never been started.*\n$`, keeperLog(t, config))

	require.NoError(t, os.WriteFile(config.path(keeperFile), []byte(gatePassword), 0o600))
	assert.Regexp(t, `^\S+ level=INFO .*connecting to the engine.*\n$`, keeperLog(t, config))

	config.Certificate, config.CA = "engine.pem", config.path("missing.pem")
	assert.Regexp(t, `^\S+ level=WARN .*missing.pem.*\n$`, keeperLog(t, config))
}

func TestTheAgentReportsTheKindOfTheKeepersProblem(t *testing.T) {
	config, log := &Config{Folder: t.TempDir()}, slog.New(slog.DiscardHandler)
	keeper, meter, fewFiles := NewKeeper(config), hoststat.New(config.Folder), problemNote{hoststat.FewFiles, "too few"}
	last := keeper.publish(fewFiles, unknownNote, log)
	assert.Equal(t, hoststat.FewFiles, meter.Report().ProblemKind)
	keeper.Refuse(os.ErrInvalid)
	keeper.publish(fewFiles, last, log)
	assert.Equal(t, hoststat.OtherProblem, meter.Report().ProblemKind, "a refused configuration comes first")
}
