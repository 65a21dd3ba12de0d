package faulthttp

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/util/strictjson"
)

// FieldError is a bad value in a field of a rule; Field is its path, such as "match.opcodes".
type FieldError = web.FieldError

// ruleJSON is a [fault.Rule] as JSON.
type ruleJSON struct {
	Name        string          `json:"name"`
	Match       matchJSON       `json:"match"`
	After       int             `json:"after"`
	Times       int             `json:"times"`
	Probability float64         `json:"probability"`
	Do          json.RawMessage `json:"do"`
}

type matchJSON struct {
	Node       string   `json:"node"`
	Bucket     string   `json:"bucket"`
	Connection string   `json:"connection"`
	Peer       string   `json:"peer"`
	Role       string   `json:"role"`
	Direction  string   `json:"direction"`
	Frames     string   `json:"frames"`
	Opcodes    []string `json:"opcodes"`
	VBuckets   []uint16 `json:"vbuckets"`
	Statuses   []number `json:"statuses"`
}

// number is a JSON number, or a string such as "0x86".
type number string

func (n *number) UnmarshalJSON(b []byte) error {
	*n = number(strings.Trim(string(b), `"`))
	if *n == "" {
		*n = number(b) // an empty string is not the same as no value
	}
	return nil
}

// status converts n to a status code. An empty n means success.
func (n number) status(field string) (mcbp.Status, error) {
	if n == "" {
		return mcbp.StatusSuccess, nil
	}
	status, err := strconv.ParseUint(string(n), 0, 16)
	if err != nil {
		return 0, &FieldError{Field: field, Value: string(n), Why: `must be a number such as 134 or "0x86"`}
	}
	return mcbp.Status(status), nil
}

// duration parses a duration; an empty text is 0.
func duration(field, text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		return 0, &FieldError{Field: field, Value: strconv.Quote(text), Why: `must be a duration such as "1.5s"`}
	}
	return d, nil
}

// ParseRule decodes a fault rule from JSON. The error is a *[FieldError] if a field has a bad
// value, and otherwise says where the JSON is malformed.
//
// A rule that ParseRule accepts may still be rejected by [fault.Script.Add], with a
// *[fault.RuleError].
func ParseRule(r io.Reader) (fault.Rule, error) {
	var in ruleJSON
	if err := decode(r, &in, ""); err != nil {
		return fault.Rule{}, err
	}
	match, err := in.Match.parse("match")
	if err != nil {
		return fault.Rule{}, err
	}
	action, err := parseAction(in.Do)
	if err != nil {
		return fault.Rule{}, err
	}
	return fault.Rule{
		Name: in.Name, Match: match, After: in.After, Times: in.Times, Probability: in.Probability, Do: action,
	}, nil
}

// decode decodes exactly one object and refuses unknown fields.
func decode(r io.Reader, into any, where string) error {
	err := strictjson.Decode(r, into)
	if errors.Is(err, strictjson.ErrMoreData) {
		return &FieldError{Field: where + "rule", Value: "more than one value", Why: "send one object"}
	}
	if wrong, ok := errors.AsType[*strictjson.TypeError](err); ok {
		return &FieldError{Field: where + wrong.Field, Value: wrong.Value, Why: fmt.Sprintf("must be %v", wrong.Type)}
	}
	if unknown, ok := errors.AsType[*strictjson.UnknownFieldError](err); ok {
		return &FieldError{Field: where + unknown.Field, Value: "unknown", Why: "there is no such field"}
	}
	return err
}

func (m *matchJSON) parse(field string) (fault.Match, error) {
	out := fault.Match{Node: m.Node, Bucket: m.Bucket, Connection: m.Connection, Peer: m.Peer, VBuckets: m.VBuckets}
	var err error
	if out.Role, err = valueByName(field+".role", m.Role, fault.AnyRole, fault.Client, fault.Consumer, fault.Producer); err != nil {
		return out, err
	}
	if out.Direction, err = valueByName(field+".direction", m.Direction, fault.Either, fault.Received, fault.Sent); err != nil {
		return out, err
	}
	if out.Frames, err = valueByName(field+".frames", m.Frames, fault.Any, fault.Requests, fault.Answers); err != nil {
		return out, err
	}
	// An empty list matches nothing; nil matches everything.
	if m.Opcodes != nil {
		out.Opcodes = make([]mcbp.Opcode, 0, len(m.Opcodes))
	}
	if m.Statuses != nil {
		out.Statuses = make([]mcbp.Status, 0, len(m.Statuses))
	}
	for i, name := range m.Opcodes {
		op, ok := opcodeNamed(name)
		if !ok {
			const why = "no such opcode; write a name such as DCP_STREAM_REQ, or a number such as 0x53"
			return out, &FieldError{Field: fmt.Sprintf("%s.opcodes[%d]", field, i), Value: name, Why: why}
		}
		out.Opcodes = append(out.Opcodes, op)
	}
	for i, n := range m.Statuses {
		status, err := n.status(fmt.Sprintf("%s.statuses[%d]", field, i))
		if err != nil {
			return out, err
		}
		out.Statuses = append(out.Statuses, status)
	}
	return out, nil
}

// valueByName returns the value in all with the given name. An empty name selects the first value.
func valueByName[T fmt.Stringer](field, name string, all ...T) (T, error) {
	if name == "" {
		return all[0], nil
	}
	names := make([]string, len(all))
	for i, v := range all {
		if names[i] = v.String(); strings.EqualFold(names[i], name) {
			return v, nil
		}
	}
	return all[0], &FieldError{Field: field, Value: name, Why: "must be one of " + strings.Join(names, ", ")}
}

func opcodeNamed(name string) (mcbp.Opcode, bool) {
	for op := range 256 {
		if mcbp.Opcode(op).String() == strings.ToUpper(name) {
			return mcbp.Opcode(op), true
		}
	}
	n, err := strconv.ParseUint(name, 0, 8)
	return mcbp.Opcode(n), err == nil
}

// actions maps each action's name to the decoder for its fields.
var actions = map[string]func(fields []byte) (fault.Action, error){
	"delay": decoderOf(func(a struct{ For string }) (fault.Action, error) {
		d, err := duration("do.for", a.For)
		return fault.Delay{For: d}, err
	}),
	"drop":      decoderOf(func(struct{}) (fault.Action, error) { return fault.Drop{}, nil }),
	"duplicate": decoderOf(func(a struct{ Copies int }) (fault.Action, error) { return fault.Duplicate{Copies: a.Copies}, nil }),
	"hold": decoderOf(func(a struct {
		Until  matchJSON
		AtMost string `json:"at_most"`
	},
	) (fault.Action, error) {
		until, err := a.Until.parse("do.until")
		if err != nil {
			return nil, err
		}
		d, err := duration("do.at_most", a.AtMost)
		return fault.Hold{Until: until, AtMost: d}, err
	}),
	"answer": decoderOf(func(a struct{ Status number }) (fault.Action, error) {
		status, err := a.Status.status("do.status")
		return fault.Answer{Status: status}, err
	}),
	"no-answer":    decoderOf(func(struct{}) (fault.Action, error) { return fault.NoAnswer{}, nil }),
	"stop-reading": decoderOf(func(struct{}) (fault.Action, error) { return fault.StopReading{}, nil }),
	"cut":          decoderOf(func(struct{}) (fault.Action, error) { return fault.Cut{}, nil }),
	"pause": decoderOf(func(a struct{ For string }) (fault.Action, error) {
		d, err := duration("do.for", a.For)
		return fault.Pause{For: d}, err
	}),
	"close": decoderOf(func(a struct{ How string }) (fault.Action, error) {
		how, err := valueByName("do.how", a.How, fault.FIN, fault.RST, fault.Half)
		return fault.Close{How: how}, err
	}),
	"trickle": decoderOf(func(a struct {
		Bytes int
		Every string
	},
	) (fault.Action, error) {
		d, err := duration("do.every", a.Every)
		return fault.Trickle{Bytes: a.Bytes, Every: d}, err
	}),
	"garbage":     decoderOf(func(a struct{ Bytes int }) (fault.Action, error) { return fault.Garbage{Bytes: a.Bytes}, nil }),
	"damage":      decoderOf(func(struct{}) (fault.Action, error) { return fault.Damage{}, nil }),
	"truncate":    decoderOf(func(a struct{ Bytes int }) (fault.Action, error) { return fault.Truncate{Bytes: a.Bytes}, nil }),
	"huge-length": decoderOf(func(a struct{ Body uint32 }) (fault.Action, error) { return fault.HugeLength{Body: a.Body}, nil }),
	"opaque": decoderOf(func(a struct{ To uint32 }) (fault.Action, error) {
		return fault.Opaque{To: mcbp.OpaqueFromUint32(a.To)}, nil
	}),
	"stale-opaque": decoderOf(func(struct{}) (fault.Action, error) { return fault.StaleOpaque{}, nil }),
	"end-stream": decoderOf(func(a struct {
		Reason uint32
		Before bool
	},
	) (fault.Action, error) {
		return fault.EndStream{Reason: mcbp.EndReason(a.Reason), Before: a.Before}, nil
	}),
	"refuse-rollback": decoderOf(func(a struct{ Status number }) (fault.Action, error) {
		status, err := a.Status.status("do.status")
		return fault.RefuseRollback{Status: status}, err
	}),
	"seqnos":    decoderOf(func(a struct{ By int64 }) (fault.Action, error) { return fault.Seqnos{By: a.By}, nil }),
	"full-disk": decoderOf(func(struct{}) (fault.Action, error) { return fault.FullDisk{}, nil }),
	"slow-disk": decoderOf(func(a struct {
		For   string
		Kinds []string
	},
	) (fault.Action, error) {
		d, err := duration("do.for", a.For)
		if err != nil {
			return nil, err
		}
		slow := fault.SlowDisk{For: d}
		if a.Kinds != nil {
			slow.Kinds = make([]kvnode.DiskKind, 0, len(a.Kinds))
		}
		for _, name := range a.Kinds {
			kind, err := valueByName("do.kinds", name, kvnode.DiskRead, kvnode.DiskWrite)
			if err != nil {
				return nil, err
			}
			slow.Kinds = append(slow.Kinds, kind)
		}
		return slow, nil
	}),
}

// decoderOf returns a decoder for an action whose fields are a T.
func decoderOf[T any](from func(T) (fault.Action, error)) func([]byte) (fault.Action, error) {
	return func(fields []byte) (fault.Action, error) {
		var in T
		if err := decode(bytes.NewReader(fields), &in, "do."); err != nil {
			return nil, err
		}
		return from(in)
	}
}

// Actions are the names of all actions, sorted.
func Actions() []string { return slices.Sorted(maps.Keys(actions)) }

// parseAction decodes an action: its name, then the fields that this action has.
func parseAction(b json.RawMessage) (fault.Action, error) {
	if len(b) == 0 {
		return nil, &FieldError{Field: "do", Value: "nothing", Why: "a rule needs an action"}
	}
	var fields map[string]json.RawMessage
	if err := decode(bytes.NewReader(b), &fields, "do"); err != nil {
		return nil, err
	}
	var name string
	if err := json.Unmarshal(fields["action"], &name); err != nil {
		name = string(fields["action"])
	}
	from := actions[name]
	if from == nil {
		return nil, &FieldError{Field: "do.action", Value: strconv.Quote(name), Why: "must be one of " + strings.Join(Actions(), ", ")}
	}
	delete(fields, "action")
	rest, err := json.Marshal(fields)
	if err != nil {
		return nil, err
	}
	return from(rest)
}
