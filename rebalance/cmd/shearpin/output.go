package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"reflect"
	"sync"
	"syscall"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// checkedOutput is a command's standard output. It remembers the first error, so that commands
// needn't check each write, and it writes nothing after that, so that the output has no hole.
//
// A pipe whose reader has left, as in `| head`, causes no error here: Go's runtime ends the process
// quietly with SIGPIPE.
type checkedOutput struct {
	to io.Writer

	mu  sync.Mutex
	err error
}

func (o *checkedOutput) Write(text []byte) (n int, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err == nil {
		n, o.err = o.to.Write(text)
	}
	return n, o.err
}

// checked wraps standard output in a [checkedOutput], so that a failed write is noticed, as on a
// full disk. A terminal isn't wrapped, because progress bars have to recognise it.
func (s streams) checked() streams {
	if !isTerminal(s.out) {
		s.out = &checkedOutput{to: s.out}
	}
	return s
}

// unchecked undoes [streams.checked].
func (s streams) unchecked() streams {
	if o, ok := s.out.(*checkedOutput); ok {
		s.out = o.to
	}
	return s
}

// outputError returns why standard output is incomplete, or nil.
func (s streams) outputError() error {
	o, ok := s.out.(*checkedOutput)
	if !ok {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.err
}

// exitStatus returns the process's exit status, given the command's own status. The two only differ
// if some of the output could not be written, which counts as a failure. exitStatus then also
// prints an error that says whether the command's change to the cluster was made all the same.
func (s streams) exitStatus(status int, e effect) int {
	err := s.outputError()
	if err == nil {
		return status
	}
	outcome := "The command itself has succeeded, so its change was made"
	switch {
	case e == reads || e == rehearses:
		outcome = "Nothing in the cluster was changed"
	case status != exitComplete:
		outcome = "The command itself has not completed either"
	}
	return fail(fmt.Errorf("the output could not be written: %w. %s", err, outcome), max(status, exitFailed), s)
}

// outliveReaders keeps SIGPIPE from killing the process if the reader of its output exits. From
// then on, a write to a closed pipe just returns an error. It avoids signal.Ignore, because child
// processes would inherit that setting.
func outliveReaders() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }

// printResult prints the result of a command, either as JSON or by calling the given function. For
// a command that deletes or overwrites data, s.cluster is set, and the output also says which
// cluster was affected.
func printResult[T any](s streams, asJSON bool, result T, show func(*console.Console, T)) {
	switch {
	case asJSON && s.cluster != nil:
		printJSON(s.out, withField{result, "cluster", s.cluster})
	case asJSON:
		printJSON(s.out, result)
	default:
		screen := console.New(s.out, isTerminal(s.out))
		if s.cluster != nil {
			screen.Step(fmt.Sprintf("in %s:", s.cluster))
		}
		show(screen, result)
	}
}

// printJSON writes v as one line. An empty list is [], even if the manager has sent null.
func printJSON(w io.Writer, v any) {
	if list := reflect.ValueOf(v); list.Kind() == reflect.Slice && list.IsNil() {
		v = []any{}
	}
	line, err := json.Marshal(v)
	if err != nil {
		// Only our own types get here, and all of them can be encoded.
		panic(err)
	}
	fmt.Fprintln(w, printable.JSON(line))
}

// withField adds a field to the JSON encoding of an object. The name and value appear after the
// object's own fields.
type withField struct {
	object any
	name   string
	value  any
}

// MarshalJSON implements json.Marshaler.
func (w withField) MarshalJSON() ([]byte, error) {
	object, err := json.Marshal(w.object)
	if err != nil {
		return nil, err
	}
	field, err := json.Marshal(map[string]any{w.name: w.value})
	if err != nil || string(object) == "{}" {
		return field, err
	}
	return fmt.Appendf(object[:len(object)-1], ",%s", field[1:]), nil
}
