//go:build long

package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
)

// Everything typed and sent at the release gets the same answers today.
func TestSessions(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/session/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			s := &session{t: t, dir: t.TempDir(), processes: map[string]*process{}, known: map[string]string{}}
			datadriven.RunTest(t, file, s.step)
		})
	}
}

// session is a folder and the processes that run in it.
type session struct {
	t         *testing.T
	dir       string
	processes map[string]*process
	// known are the values of $variables: the addresses of processes, the $id in the last answer,
	// and the vbuckets that [session.findMoves] has found.
	known map[string]string
	// planned are the vbuckets that the last plan moves.
	planned []int
}

// step runs one step and returns its facts. If they include everything that was recorded, it
// returns the record.
func (s *session) step(t *testing.T, d *datadriven.TestData) string {
	var seen facts
	switch d.Cmd {
	case "file":
		require.NoError(t, os.WriteFile(filepath.Join(s.dir, d.CmdArgs[0].Key), []byte(s.fill(d.Input)+"\n"), 0o600))
		return ""
	case "start":
		seen = s.start(d.CmdArgs[0].Key, d.Input)
	case "run":
		seen = s.run(d.Input)
	case "end":
		seen = s.end(d.CmdArgs[0].Key, d.CmdArgs[1].Key)
	case "http":
		const counted = ".buckets[].documents number"
		if strings.Contains(d.Expected, counted) { // the status has it once the nodes have reported their counts
			require.Eventually(t, func() bool { return s.http(d.CmdArgs[0].Key, "GET /api/v1/status")[counted] },
				within, 50*time.Millisecond)
		}
		seen = s.http(d.CmdArgs[0].Key, d.Input)
	case "await":
		var done, running int
		d.MaybeScanArgs(t, "done", &done)
		d.MaybeScanArgs(t, "running", &running)
		s.await(d.CmdArgs[0].Key, d.CmdArgs[1].Key, done, running)
		return ""
	case "find-moves":
		s.findMoves(d.CmdArgs[0].Key)
		return ""
	case "keep":
		if *keep != "" {
			pack(t, *keep, s.dir, strings.Fields(d.Input))
		}
		return ""
	case "documents":
		return s.documents(d.CmdArgs[0].Key, d.Input)
	default:
		d.Fatalf(t, "there is no %s", d.Cmd)
	}
	return compared(d.Expected, seen)
}

var variable = regexp.MustCompile(`\$[a-z]\w*(\.\w+)?`)

// fill replaces $n0 with the address of the process n0, $n0.admin with another value that it
// printed, and $id.
func (s *session) fill(text string) string {
	return variable.ReplaceAllStringFunc(text, func(name string) string {
		value, ok := s.known[name]
		require.True(s.t, ok, "%s is not known", name)
		return value
	})
}

func (s *session) start(name, line string) facts {
	p, output := start(s.t, s.dir, s.fill(line))
	s.processes[name] = p
	for key, value := range p.up {
		s.known["$"+name+"."+key] = fmt.Sprint(value)
	}
	s.known["$"+name] = s.known["$"+name+".addr"]
	seen := facts{}
	seen.learnJSON([]byte(output))
	return seen
}

// run runs commands, one after the other, and records their exit statuses and the output meant for
// programs.
func (s *session) run(lines string) facts {
	seen := facts{}
	for line := range strings.Lines(lines) {
		ctx, cancel := context.WithTimeout(s.t.Context(), within)
		cmd := typed(ctx, s.t, s.dir, s.fill(line))
		var out bytes.Buffer
		cmd.Stdout = &out
		status := ended(s.t, cmd, cmd.Run())
		cancel()
		seen[fmt.Sprintf("exit %d: %s", status, strings.TrimSpace(line))] = true
		if out.Len() > 0 {
			s.learn(seen, out.Bytes())
		}
	}
	return seen
}

// learn reads an answer, whose id later requests can use.
func (s *session) learn(seen facts, answer []byte) {
	if !seen.learnJSON(answer) {
		return // this output is for people, not programs
	}
	var named struct {
		ID      string
		Buckets []struct{ Moves []struct{ VB int } }
	}
	_ = json.Unmarshal(answer, &named) // values of other types stay empty
	if named.ID != "" {
		s.known["$id"] = named.ID
	}
	if len(named.Buckets) > 0 {
		s.planned = nil
		for _, move := range named.Buckets[0].Moves {
			s.planned = append(s.planned, move.VB)
		}
	}
}

// findMoves sets $done to a vbucket that a paused rebalance has moved, and $waiting to one whose
// planned move hasn't started.
func (s *session) findMoves(name string) {
	var started, done []int
	_, _, answer := s.processes[name].ask(s.t, "GET /api/v1/events?since=0")
	for line := range bytes.Lines(answer) {
		var event struct {
			Type    string
			VBucket int
		}
		require.NoError(s.t, json.Unmarshal(line, &event))
		switch event.Type {
		case "rebalanceStart":
			started, done = nil, nil
		case "vbucketMoveStart":
			started = append(started, event.VBucket)
		case "vbucketMoveDone":
			done = append(done, event.VBucket)
		}
	}
	require.NotEmpty(s.t, done, "no move is done")
	waiting := slices.IndexFunc(s.planned, func(vb int) bool { return !slices.Contains(started, vb) })
	require.NotEqual(s.t, -1, waiting, "all planned moves have started: %v", s.planned)
	s.known["$done"], s.known["$waiting"] = strconv.Itoa(done[0]), strconv.Itoa(s.planned[waiting])
}

var signals = map[string]syscall.Signal{"INT": syscall.SIGINT, "TERM": syscall.SIGTERM, "KILL": syscall.SIGKILL}

func (s *session) end(name, signal string) facts {
	status := s.processes[name].end(s.t, signals[signal])
	return facts{fmt.Sprintf("exit %d", status): true}
}

func (s *session) http(name, text string) facts {
	status, kind, answer := s.processes[name].ask(s.t, s.fill(text))
	seen := facts{strings.TrimSpace(fmt.Sprintf("%d %s", status, kind)): true}
	seen.learnMetrics(answer)
	s.learn(seen, answer)
	return seen
}

// await waits until a manager is ready and in a given state, and its rebalance has that many moves
// done and running.
func (s *session) await(name, state string, done, running int) {
	p := s.processes[name]
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for limit := time.After(within); ; {
		status := struct {
			State    string
			Progress struct {
				Done    int   `json:"moves_done"`
				Running []any `json:"in_flight"`
			}
		}{}
		_, _, answer := p.ask(s.t, "GET /api/v1/status")
		_ = json.Unmarshal(answer, &status) // it may not be up yet
		code, _, _ := p.ask(s.t, "GET /readyz")
		if code == http.StatusOK && status.State == state && status.Progress.Done >= done && len(status.Progress.Running) >= running {
			return
		}
		select {
		case <-ticker.C:
		case <-limit:
			require.Fail(s.t, "the manager does not get there", "%s: %s", state, answer)
		}
	}
}
