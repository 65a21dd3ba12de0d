package daemon

import (
	"bufio"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/hoststat"
)

// NoteError keeps the reason why an engine has failed in its folder, where its agent finds it.
func NoteError(folder, reason string) error {
	return os.WriteFile(filepath.Join(folder, hoststat.LastErrorFile), []byte(reason), 0o600)
}

// logPrefix is the time and the level of a line in the daemon's log.
var logPrefix = regexp.MustCompile(`^\d{4}-\S+ [A-Za-z]+ `)

// noise matches the lines around an error: stack traces, their headings, and the empty context of a log line.
var noise = regexp.MustCompile(`^(\s|$|#\d|\*\*\*|\{\}|Call stack|Exception thrown from|Stack backtrace|Breakpad|terminate called)`)

// RecordErrors copies the daemon's standard error from in to out until the daemon exits, and notes each error in the folder. It keeps reading if it
// can't write, because the daemon would block.
func RecordErrors(folder string, in io.Reader, out io.Writer) error {
	var failed error
	for lines := bufio.NewReader(in); ; {
		line, err := lines.ReadSlice('\n') // a long line comes in parts
		if _, err := out.Write(line); failed == nil {
			failed = err
		}
		text := strings.TrimPrefix(logPrefix.ReplaceAllString(string(line), ""), "  what():  ")
		if !noise.MatchString(text) {
			if err := NoteError(folder, strings.TrimSpace(text)); failed == nil {
				failed = err
			}
		}
		if errors.Is(err, io.EOF) {
			return failed
		} else if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return errors.Join(failed, err)
		}
	}
}
