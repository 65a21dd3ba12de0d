package daemon

import (
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

func TestOnlyAnErrorBecomesTheLastError(t *testing.T) {
	const printed = `2026-01-02T03:04:05.6+00:00 critical *** Fatal error encountered during exception handling ***
2026-01-02T03:04:05.6+00:00 critical no such file
2026-01-02T03:04:05.6+00:00 critical Call stack:     #0  memcached
    #1  memcached
terminate called after throwing an instance of 'std::system_error'
`
	for more, want := range map[string]string{
		"": "no such file",
		"set_mempolicy: Operation not permitted\n":                    "no such file",
		"<jemalloc>: Invalid conf pair: prof:true\n":                  "no such file",
		"2026-01-02T03:04:05.6+00:00 info Loaded the error maps\n":    "no such file",
		"2026-01-02T03:04:05.6+00:00 warning Slow operation failed\n": "no such file",
		strings.Repeat(" ", 5000) + "#2 std::system_error\n":          "no such file",
		" " + strings.Repeat("error", 2000) + "\n":                    "no such file",
		"2026-01-02T03:04:05.6+00:00 error No space left\n":           "No space left",
		"  what():  getifaddrs(): refused\n":                          "getifaddrs(): refused",
		"memcached: error while loading shared libraries\n":           "memcached: error while loading shared libraries",
		"Failed to create logger obj":                                 "Failed to create logger obj",
	} {
		folder, passedOn := t.TempDir(), new(strings.Builder)
		require.NoError(t, recordErrors(folder, strings.NewReader(printed+more), passedOn))
		assert.Equal(t, printed+more, passedOn.String())
		assert.Equal(t, want, hoststat.New(folder).LastError(), "%.80q", more)
	}
}

// An engine logs its answers to CREATE_BUCKET as errors, even the usual one that the bucket exists.
func TestRefusedBucketIsNotRecordedAsLastError(t *testing.T) {
	const (
		prefix = "2026-01-02T03:04:05.6+00:00 ERROR "
		exists = `Create bucket failed {"conn_id":29,"bucket":"orders","error":"key already exists"}`
		failed = `Failed to create bucket {"conn_id":29,"bucket":"orders","error":"no such file"}`
	)
	folder := t.TempDir()
	require.NoError(t, recordErrors(folder, strings.NewReader(prefix+failed+"\n"+prefix+exists+"\n"), io.Discard))
	assert.Empty(t, hoststat.New(folder).LastError())
	assert.Equal(t, failed, hoststat.New(folder).CreateError(time.Time{}))
}

func TestANoteFileIsReplacedAtomically(t *testing.T) {
	folder := t.TempDir()
	keeper := NewKeeper(&Config{Folder: folder})
	for name, write := range map[string]func(string){
		hoststat.ProblemFile:   func(text string) { keeper.publish(problemNote{text: text}, unknownNote, slog.New(slog.DiscardHandler)) },
		hoststat.LastErrorFile: func(text string) { require.NoError(t, NoteError(folder, text)) },
	} {
		path := filepath.Join(folder, name)
		write("first")
		reader, err := os.Open(path)
		require.NoError(t, err)
		write("second")
		text, err := io.ReadAll(reader)
		require.NoError(t, err)
		require.NoError(t, reader.Close())
		assert.Equal(t, "first", string(text), name)
	}
}

// As on a full disk, no second file can be made: its name would be too long.
func TestNoteFileIsOverwrittenInPlaceIfAtomicReplaceFails(t *testing.T) {
	path := filepath.Join(t.TempDir(), strings.Repeat("n", 250))
	require.NoError(t, writeNote(path, "first"))
	require.NoError(t, writeNote(path, "second"))
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	assert.Equal(t, "second", string(text))
}
