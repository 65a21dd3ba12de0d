package dcp

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/supervisor"
)

// processes plays the nodes around a manager with all its processes: n0 and n2 are producers, n1 is
// the consumer. Time is virtual. Each event of a story is repeated in the output, followed by what
// has happened when everything is idle.
//
//	up VB...                            opens streams from n0 quietly
//	apply VB=NODE...|takeover VB|fence VB|shut|stop   a call; "VB=" closes
//	exit PROCESS: REASON                a process exits
//	pass DURATION                       time passes
//	NODE EVENT [+ EVENT]...             sends frames in one write; see TestStories
//	NODE hangs up [at OPCODE]           closes its connection, or will when it gets that request
//	NODE refuses OPCODE: STATUS         from now on, until it "recovers OPCODE"
type processes struct {
	*player
	s     *scriptedCluster
	ends  []*nodeEnd
	calls []<-chan error
	quiet bool
}

// nodeEnd is a node's end of a DCP connection.
type nodeEnd struct {
	*peer
	node   string
	got    []mcbp.Frame
	closed bool
}

func (e *nodeEnd) isGone() bool {
	select {
	case _, open := <-e.frames:
		return !open
	default:
		return false
	}
}

func playProcesses(player *player, lines []string) {
	withScriptedCluster(player.t, func(s *scriptedCluster) {
		s.jitter = func(time.Duration) time.Duration { return 0 }
	}, func(s *scriptedCluster) {
		p := &processes{player: player, s: s}
		p.settle(true)
		for _, line := range lines {
			p.sayf("%s", line)
			p.play(newEvent(s.t, line))
			p.settle(false)
		}
	})
}

// settle waits until nothing more can happen by itself, and prints the events.
func (p *processes) settle(quietly bool) {
	synctest.Wait()
	tell := func(format string, args ...any) {
		if !quietly && !p.quiet {
			p.sayf("  "+format, args...)
		}
	}
	p.hear(tell)
	for _, node := range []string{"n1", "n0", "n2"} {
		for len(p.s.nodes[node].opened) > 0 {
			p.ends = append(p.ends, &nodeEnd{peer: <-p.s.nodes[node].opened, node: node})
			tell("%s: connection opened", node)
		}
	}
	p.hear(tell)
	for len(p.s.events.C()) > 0 {
		event := <-p.s.events.C()
		text := strings.TrimPrefix(fmt.Sprintf("%T", event), "dcp.")
		switch e := event.(type) {
		case ConsumerStarted:
			continue
		case ReplicationCrashed:
			text += fmt.Sprintf(" %v: %s", e.VBs, causeText(e.Reason))
		case ReplicationGaveUp:
			text += ": " + causeText(e.Reason)
		}
		tell("published: %s", text)
	}
	crash := ""
	for len(p.s.tree.C()) > 0 {
		e := p.s.event()
		if e.Kind != supervisor.ChildExited {
			continue
		}
		reason := causeText(e.Reason)
		switch {
		case crash == "" && !errors.Is(e.Reason, actors.Shutdown):
			crash = reason
		case strings.HasSuffix(e.ID, " connection") && crash != "" && strings.HasSuffix(reason, crash):
			// It noticed its sibling's crash before it was told to end.
			reason = causeText(actors.Shutdown)
		}
		tell("%s exited: %s", e.ID, reason)
	}
	for i, done := range p.calls {
		select {
		case err := <-done:
			tell("call %d: %s", i+1, causeText(err))
		default:
		}
	}
}

// hear prints the frames that the nodes have received.
func (p *processes) hear(tell func(string, ...any)) {
	for _, end := range p.ends {
		if end.closed {
			continue
		}
		for _, f := range end.receivedFrames() {
			end.got = append(end.got, f)
			tell("to %s: %s", end.node, frameText(f))
		}
		if end.closed = end.isGone(); end.closed {
			tell("%s: connection closed", end.node)
		}
	}
}

func frameText(f mcbp.Frame) string {
	text := fmt.Sprintf("%v vb=%d", f.Opcode(), f.VBucket())
	if f.IsResponse() {
		text = fmt.Sprintf("%v answer: %v", f.Opcode(), f.Status())
	}
	if o := f.Opaque(); o[0] == 0xff && o[3] == 0xff {
		text += fmt.Sprintf(" opaque=%v", o)
	}
	return text
}

// causeText leaves out which process noticed first that a socket was closed: any may.
func causeText(err error) string {
	if err == nil {
		return "done"
	}
	return regexp.MustCompile(`socket closed: .*`).ReplaceAllString(err.Error(), "socket closed")
}

func (p *processes) call(f func() error) { p.calls = append(p.calls, p.s.in(f)) }

// play handles one event.
func (p *processes) play(e event) {
	s, ctx := p.s, p.s.ctx
	streams := map[uint16]string{}
	for _, word := range e.words[1:] {
		if vb, node, ok := strings.Cut(word, "="); ok {
			streams[e.vb(vb)] = node
		}
	}
	switch e.words[0] {
	case "up":
		p.quiet = true
		for _, vb := range e.words[1:] {
			p.do("apply " + vb + "=n0")
			p.do("n1 requests " + vb + " #" + vb)
			p.do("n0 answers #" + vb)
			p.do("n1 answers add " + vb)
		}
		p.quiet = false
	case "apply":
		p.call(func() error { return s.manager.Apply(ctx, 1, "", streams) })
	case "takeover":
		p.call(func() error { return s.manager.Takeover(ctx, 1, "move", e.vb(e.words[1]), "n0") })
	case "fence":
		p.call(func() error { return s.manager.Fence(ctx, e.vb(e.words[1]), "n0") })
	case "shut":
		p.call(func() error { return s.manager.Shut(ctx) })
	case "stop":
		p.call(func() error { return s.manager.Stop(context.WithoutCancel(ctx)) })
	case "exit":
		reason := errors.New(e.detail)
		if e.detail == "normal" {
			reason = actors.Normal
		}
		s.process(strings.Join(e.words[1:], " ")).Exit(reason)
	case "pass":
		actortest.Elapse(e.duration())
	default:
		require.Contains(e.t, s.nodes, e.words[0], "unknown event")
		p.act(e.words[0], e)
	}
}

func (p *processes) do(line string) {
	p.play(newEvent(p.s.t, line))
	p.settle(true)
}

// act plays an action of a node.
func (p *processes) act(node string, e event) {
	operations := map[string]mcbp.Opcode{}
	for op := range 256 {
		operations[mcbp.Opcode(op).String()] = mcbp.Opcode(op)
	}
	switch e.words[1] {
	case "refuses":
		p.s.nodes[node].on(operations[e.words[2]], refuse(e.statusOf(e.detail)))
		return
	case "recovers":
		p.s.nodes[node].on(operations[e.words[2]], nil)
		return
	case "hangs":
		if len(e.words) > 3 {
			p.s.nodes[node].on(operations[e.words[4]], hangUp)
			return
		}
		_ = p.end(node, nil).raw.Close()
		return
	}
	var (
		to      = p.end(node, nil)
		packets []*mcbp.Packet
	)
	for part := range strings.SplitSeq(strings.Join(e.words[1:], " ")+detail(e), " + ") {
		packets = append(packets, packetOf(newEvent(e.t, node+" "+part), func(op mcbp.Opcode, vb uint16) (request mcbp.Frame) {
			to = p.end(node, func(f mcbp.Frame) bool {
				if f.Opcode() != op || f.VBucket() != vb || f.IsResponse() {
					return false
				}
				request = f
				return true
			})
			return request
		}))
	}
	to.write(packets...)
}

func detail(e event) string {
	if e.detail == "" {
		return ""
	}
	return ": " + e.detail
}

// end is the newest open connection of a node, among those that have got such a frame.
func (p *processes) end(node string, got func(mcbp.Frame) bool) *nodeEnd {
	for _, end := range slices.Backward(p.ends) {
		if end.node == node && !end.closed && (got == nil || slices.ContainsFunc(end.got, got)) {
			return end
		}
	}
	require.Fail(p.s.t, "no such connection", node)
	return nil
}
