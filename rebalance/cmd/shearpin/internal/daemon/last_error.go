package daemon

import (
	"bufio"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// NoteError writes the reason for an engine's failure to its folder, where the agent reads it.
func NoteError(folder, reason string) error {
	return writeNote(filepath.Join(folder, hoststat.LastErrorFile), reason)
}

// writeNote replaces a file that the agent may be reading. Unlike [replace], it doesn't sync to
// disk, and it always updates the file's modification time.
func writeNote(path, text string) error {
	if atomicfile.Replace(path, []byte(text), 0o600, atomicfile.NoSync) == nil {
		return nil
	}
	return os.WriteFile(path, []byte(text), 0o600) // on a full disk, overwriting in place may still work
}

var (
	// logPrefix is the time and the level of a line in the daemon's log.
	logPrefix = regexp.MustCompile(`^\d{4}-\S+ ([A-Za-z]+) `)
	// noise matches lines of the daemon's standard error that accompany an error but aren't the
	// message: stack traces, their headings, and the "{}" of a log line without context. It also
	// matches jemalloc's messages, which are only warnings.
	noise = regexp.MustCompile(
		`^(\s|$|#\d|\*\*\*|\{\}|Call stack|Exception thrown from|Stack backtrace|Breakpad|terminate called|<jemalloc>)`)
	// failure recognises errors in lines that aren't in the daemon's log format. Such lines come
	// from the daemon before it has set up logging, or from the dynamic loader or the C library.
	failure = regexp.MustCompile(`(?i)error|fail|fatal|invalid|corrupt|not found`)
)

// errorIn returns the error message in one line of the daemon's standard error, or "" if the line
// reports no error. Not every line does, because the daemon's libraries also print harmless
// messages to standard error.
func errorIn(line string) string {
	text, isError := strings.CutPrefix(line, "  what():  ")
	if prefix := logPrefix.FindStringSubmatch(line); prefix != nil {
		text, isError = line[len(prefix[0]):], strings.EqualFold(prefix[1], "error") || strings.EqualFold(prefix[1], "critical")
	} else if !isError {
		isError = failure.MatchString(line)
	}
	if !isError || noise.MatchString(text) {
		return ""
	}
	return strings.TrimSpace(text)
}

// record saves an error from the daemon's log, as a possible explanation in case the daemon exits.
// Errors about creating a bucket don't explain an exit, so they are not saved with the others.
func record(folder, text string) error {
	switch {
	case strings.Contains(text, "Create bucket"): // the answer's status says the same: usually that the bucket exists
		return nil
	case strings.Contains(text, "Failed to create bucket"):
		return writeNote(filepath.Join(folder, hoststat.CreateErrorFile), text)
	}
	return NoteError(folder, text)
}

// recordErrors reads the daemon's standard error until the daemon exits. It copies every line to
// the writer, and saves error messages in the daemon's folder.
//
// The daemon blocks if nobody reads its standard error. So recordErrors keeps reading even after a
// failed write, and the writer must not block.
func recordErrors(folder string, in io.Reader, out io.Writer) error {
	var failed error
	for lines, continued := bufio.NewReader(in), false; ; {
		line, err := lines.ReadSlice('\n') // a long line comes in parts
		if _, err := out.Write(line); failed == nil {
			failed = err
		}
		if text := errorIn(string(line)); text != "" && !continued {
			if err := record(folder, text); failed == nil {
				failed = err
			}
		}
		continued = errors.Is(err, bufio.ErrBufferFull)
		if errors.Is(err, io.EOF) {
			return failed
		} else if err != nil && !continued {
			return errors.Join(failed, err)
		}
	}
}
