// Package faulthttp lets other processes inject faults into a node: the rules of a fault script, as
// JSON over HTTP.
//
//	POST   /faults            add a rule; the answer has its number
//	GET    /faults            all rules, with how often each has struck
//	GET    /faults/1          one rule; ?happened=3&timeout=10s waits until it has struck three times
//	DELETE /faults/1          remove it
//	GET    /strikes           everything that was injected, in order
//	POST   /pause, /resume    freeze the whole node, and let it continue
//	POST   /kill, /stop       take the node down, as a crash or cleanly; its port stays reserved
//	POST   /restart           bring it up again
//
// A rule has the fields of [fault.Rule] in snake case; its action is an object with the
// action's name:
//
//	{"match": {"role": "producer", "opcodes": ["DCP_MUTATION"], "vbuckets": [7]}, "after": 100, "times": 1,
//	 "do": {"action": "end-stream", "reason": 2}}
//
// Access to the server only allows injecting faults into the node. The server refuses requests that
// a web page could trick a browser into sending: requests that change something must be sent as
// JSON, and all requests must be addressed to this machine, unless the server is meant for other
// machines too.
package faulthttp

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

const (
	// maxBody is the maximum size of a rule's JSON, in bytes.
	maxBody = 64 << 10
	// maxRules is the maximum number of fault rules that a node can have.
	maxRules = 1000
	// maxWait is the default and maximum timeout of GET /faults/1?happened=N, which blocks until a
	// rule has fired N times.
	maxWait = time.Minute
)

// handler serves the faults of one node.
type handler struct {
	script *fault.Script
	node   *kvnode.Node
	// If anyHost is true, a request is accepted even if its Host header doesn't name this machine.
	anyHost bool

	mu     sync.Mutex
	faults map[uint64]*fault.Fault
}

// NewServer returns an HTTP server that injects faults into a node. The node must have been started
// with the given script. Close the server when done.
//
// On POST /restart, the server calls the restart function to bring the node up again. Set the
// anywhere parameter if the server should accept requests from other machines too.
func NewServer(script *fault.Script, node *kvnode.Node, restart func() error, anywhere bool) *http.Server {
	h := &handler{script: script, node: node, anyHost: anywhere, faults: map[uint64]*fault.Fault{}}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /faults", h.add)
	mux.HandleFunc("GET /faults", h.list)
	mux.HandleFunc("GET /faults/{id}", h.get)
	mux.HandleFunc("DELETE /faults/{id}", h.remove)
	mux.HandleFunc("GET /strikes", h.strikes)
	for path, do := range map[string]func() error{
		"/pause":   func() error { node.Pause(); return nil },
		"/resume":  func() error { node.Resume(); return nil },
		"/kill":    func() error { node.Kill(); return nil },
		"/stop":    node.Stop,
		"/restart": restart,
	} {
		mux.HandleFunc("POST "+path, func(w http.ResponseWriter, _ *http.Request) {
			web.Extend(w, maxWait)
			if err := do(); err != nil {
				refuse(w, http.StatusConflict, err)
				return
			}
			w.WriteHeader(http.StatusNoContent)
		})
	}
	server := web.NewServer(h.guard(mux))
	server.ReadTimeout = 10 * time.Second // a rule is short
	return server
}

// guard protects against cross-site requests: it rejects requests that a malicious web page could
// send through a browser on this machine.
func (h *handler) guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if status, err := web.Check(r, web.Callers{AnyHost: h.anyHost}); err != nil {
			refuse(w, status, err)
			return
		}
		r.Body = http.MaxBytesReader(w, r.Body, maxBody)
		next.ServeHTTP(w, r)
	})
}

// faultJSON is the form of a rule in a response.
type faultJSON struct {
	ID       uint64 `json:"id"`
	Name     string `json:"name,omitempty"`
	Action   string `json:"action"`
	Happened int    `json:"happened"`
}

func faultAnswer(f *fault.Fault) faultJSON {
	return faultJSON{ID: f.ID(), Name: f.Rule().Name, Action: f.Rule().Do.String(), Happened: f.Count()}
}

func (h *handler) add(w http.ResponseWriter, r *http.Request) {
	rule, err := ParseRule(r.Body)
	if err != nil {
		code := http.StatusBadRequest
		if _, tooLong := errors.AsType[*http.MaxBytesError](err); tooLong {
			code = http.StatusRequestEntityTooLarge
		}
		refuse(w, code, err)
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.faults) >= maxRules {
		refuse(w, http.StatusTooManyRequests, fmt.Errorf("there are already %d rules; remove some", maxRules))
		return
	}
	f, err := h.script.Add(rule)
	if err != nil {
		refuse(w, http.StatusBadRequest, err)
		return
	}
	h.faults[f.ID()] = f
	web.Answer(w, http.StatusCreated, faultAnswer(f))
}

func (h *handler) list(w http.ResponseWriter, _ *http.Request) {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := make([]faultJSON, 0, len(h.faults))
	for _, id := range slices.Sorted(maps.Keys(h.faults)) {
		all = append(all, faultAnswer(h.faults[id]))
	}
	web.Answer(w, http.StatusOK, all)
}

// find returns the rule that the request's path names. If there is no such rule, it sends an error
// response and returns nil.
func (h *handler) find(w http.ResponseWriter, r *http.Request) *fault.Fault {
	id, err := strconv.ParseUint(r.PathValue("id"), 10, 64)
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.faults[id]
	if err != nil || f == nil {
		refuse(w, http.StatusNotFound, &FieldError{Field: "id", Value: strconv.Quote(r.PathValue("id")), Why: "there is no such rule"})
		return nil
	}
	return f
}

func (h *handler) get(w http.ResponseWriter, r *http.Request) {
	f := h.find(w, r)
	if f == nil {
		return
	}
	times, limit := 0, maxWait
	var err error
	if text := r.FormValue("happened"); text != "" {
		if times, err = strconv.Atoi(text); err != nil || times < 0 {
			refuse(w, http.StatusBadRequest, &FieldError{
				Field: "happened", Value: strconv.Quote(text), Why: "must be a whole number, 0 or more",
			})
			return
		}
	}
	if text := r.FormValue("timeout"); text != "" {
		if limit, err = time.ParseDuration(text); err != nil || limit <= 0 || limit > maxWait {
			refuse(w, http.StatusBadRequest, &FieldError{
				Field: "timeout", Value: strconv.Quote(text), Why: "must be a duration up to " + maxWait.String(),
			})
			return
		}
	}
	web.Extend(w, limit)
	ctx, cancel := context.WithTimeout(r.Context(), limit)
	defer cancel()
	if err := f.Wait(ctx, times); err != nil {
		code := http.StatusGatewayTimeout
		if ctx.Err() == nil {
			code = http.StatusGone
		}
		refuse(w, code, err)
		return
	}
	web.Answer(w, http.StatusOK, faultAnswer(f))
}

func (h *handler) remove(w http.ResponseWriter, r *http.Request) {
	f := h.find(w, r)
	if f == nil {
		return
	}
	f.Remove()
	h.mu.Lock()
	delete(h.faults, f.ID())
	h.mu.Unlock()
	web.Answer(w, http.StatusOK, faultAnswer(f))
}

// strikeJSON is a [fault.Strike].
type strikeJSON struct {
	Seq        uint64    `json:"seq"`
	At         time.Time `json:"at"`
	Rule       uint64    `json:"rule"`
	Name       string    `json:"name,omitempty"`
	Action     string    `json:"action"`
	Node       string    `json:"node"`
	Bucket     string    `json:"bucket,omitempty"`
	Connection string    `json:"connection,omitempty"`
	Peer       string    `json:"peer,omitempty"`
	Role       string    `json:"role,omitempty"`
	Direction  string    `json:"direction,omitempty"`
	Opcode     string    `json:"opcode,omitempty"`
	Answer     bool      `json:"answer,omitempty"`
	VBucket    *int      `json:"vbucket,omitempty"`
	Opaque     string    `json:"opaque,omitempty"`
	Disk       string    `json:"disk,omitempty"`
}

func (h *handler) strikes(w http.ResponseWriter, _ *http.Request) {
	all := []strikeJSON{}
	for _, s := range h.script.Strikes() {
		out := strikeJSON{
			Seq: s.Seq, At: s.At, Rule: s.Rule, Name: s.Name, Action: s.Action.String(), Node: s.Node, Bucket: s.Bucket,
			Connection: s.Connection, Peer: s.Peer, Disk: s.Disk,
		}
		if s.Disk == "" {
			out.Role = s.Role.String()
		}
		if s.Direction != fault.Either {
			out.Direction = s.Direction.String()
			out.Opcode = s.Opcode.String()
			out.Answer = s.Answer
			out.Opaque = s.Opaque.String()
		}
		if s.VBucket >= 0 {
			out.VBucket = &s.VBucket
		}
		all = append(all, out)
	}
	web.Answer(w, http.StatusOK, all)
}

// errorJSON is the body of every error.
type errorJSON struct {
	Error string `json:"error"`
	Field string `json:"field,omitempty"`
	Value string `json:"value,omitempty"`
}

func refuse(w http.ResponseWriter, code int, err error) {
	out := errorJSON{Error: err.Error()}
	if field, ok := errors.AsType[*FieldError](err); ok {
		out.Field, out.Value = field.Field, fmt.Sprint(field.Value)
	} else if rule, ok := errors.AsType[*fault.RuleError](err); ok {
		out.Field, out.Value = rule.Field, fmt.Sprint(rule.Value)
	}
	web.Answer(w, code, out)
}
