package nodeagent

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// maxLog is the maximum size of the engine's log in one answer, in bytes.
const maxLog = 2 << 20

// engineLog answers a [wire.LogRequest].
func (h *Host) engineLog(_ context.Context, _ string, asked wire.Log) (any, error) {
	if h.EngineFolder == "" {
		return wire.LogTail{Absent: "the agent's configuration has no daemon section"}, nil
	}
	folder, size := filepath.Join(h.EngineFolder, "log"), min(max(asked.Bytes, 0), maxLog)
	text, err := logTail(folder, size)
	if err != nil {
		return nil, err
	}
	if len(text) == 0 {
		return wire.LogTail{Absent: "there is no log in " + folder}, nil
	}
	return wire.LogTail{Text: string(withoutUserData(text))}, nil
}

// logTail returns up to size bytes from the end of the engine's log, which may span several files.
func logTail(folder string, size int) (text []byte, err error) {
	names, err := fs.Glob(os.DirFS(folder), "memcached.log.*.txt") // sorted by age, because the numbers in the names are padded
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Backward(names) {
		if len(text) >= size {
			break
		}
		older, err := fileTail(filepath.Join(folder, name), int64(size-len(text)))
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // the engine deletes old files
			return nil, err
		}
		text = append(older, text...)
	}
	return text, nil
}

func fileTail(path string, size int64) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	return io.ReadAll(io.NewSectionReader(file, max(0, info.Size()-size), size))
}

// entryStart matches the time with which each entry of the log begins. An entry may
// have several lines.
var entryStart = regexp.MustCompile(`(?m)^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d`)

// withoutUserData hides the user data in a part of the engine's log. The engine marks such data
// with the tags <ud> and </ud>. A document's key may itself contain those tags, so in each log
// entry, everything from the first tag to the last is hidden.
//
// The text may begin in the middle of an entry, after an opening tag. So everything before the
// start of the first whole entry is dropped.
func withoutUserData(text []byte) (clean []byte) {
	opening, closing := []byte("<ud>"), []byte("</ud>")
	starts := append(entryStart.FindAllIndex(text, -1), []int{len(text)})
	for i, start := range starts[:len(starts)-1] {
		entry := text[start[0]:starts[i+1][0]]
		before, rest, marked := bytes.Cut(entry, opening)
		if !marked {
			clean = append(clean, entry...)
			continue
		}
		after := []byte("\n")
		if end := bytes.LastIndex(rest, closing); end > bytes.LastIndex(rest, opening) {
			after = rest[end+len(closing):]
		}
		clean = append(append(append(clean, before...), "(hidden)"...), after...)
	}
	return clean
}
