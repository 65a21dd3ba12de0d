package nodeagent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

const logTime = "2025-01-02T03:04:05.678+00:00 "

func TestUserDataIsRedactedFromEngineLog(t *testing.T) {
	for text, want := range map[string]string{
		"@plain\n  more\n":                  "@plain\n  more\n",
		"@a <ud>key</ud> b\n@c\n":           "@a (hidden) b\n@c\n",
		"@a <ud>k</ud>ey</ud> b\n":          "@a (hidden) b\n",
		"@a <ud>k\ney</ud> b\n":             "@a (hidden) b\n",
		"@a <ud>key</ud> <ud>cut off\n@b\n": "@a (hidden)\n@b\n",
		"@a <ud>still being writ":           "@a (hidden)\n",
		"end of\na key</ud>\n@b\n":          "@b\n",
		"middle of a key":                   "",
	} {
		got := withoutUserData([]byte(strings.ReplaceAll(text, "@", logTime)))
		assert.Equal(t, want, strings.ReplaceAll(string(got), logTime, "@"), text)
	}
}

func TestTheEnginesLogIsReadFromItsEnd(t *testing.T) {
	h := &Host{}
	ask := func(size int) wire.LogTail {
		answer, err := h.engineLog(t.Context(), "", wire.Log{Bytes: size})
		require.NoError(t, err)
		require.IsType(t, wire.LogTail{}, answer)
		tail, _ := answer.(wire.LogTail)
		return tail
	}
	assert.Contains(t, ask(100).Absent, "no daemon section")
	h.EngineFolder = t.TempDir()
	assert.Contains(t, ask(100).Absent, "there is no log in")

	const old, recent, newest = logTime + "old\n", logTime + "recent\n", logTime + "newest\n"
	require.NoError(t, os.Mkdir(filepath.Join(h.EngineFolder, "log"), 0o700))
	for name, text := range map[string]string{
		"memcached.log.000009.txt": strings.Repeat(old, maxLog/len(old)) + recent, "memcached.log.000010.txt": newest, "other.txt": old,
	} {
		require.NoError(t, os.WriteFile(filepath.Join(h.EngineFolder, "log", name), []byte(text), 0o600))
	}
	assert.Equal(t, wire.LogTail{Text: recent + newest}, ask(len(recent+newest)+10))
	assert.InDelta(t, maxLog-len(old)/2, len(ask(2*maxLog).Text), float64(len(old)/2))
}
