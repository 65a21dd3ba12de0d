package wire

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// batch is the wire form of a [workercmd.Batch]. The type of an order's arguments is a command when
// the batch is encoded, and raw JSON when it is decoded.
type batch[Args any] struct {
	Epoch    uint64          `json:"epoch"`
	ID       int             `json:"id"`
	Orders   []batched[Args] `json:"orders,omitempty"`
	Patience time.Duration   `json:"patience,omitempty"`
}

type batched[Args any] struct {
	Name    string `json:"name"`
	Args    Args   `json:"args"`
	Follows bool   `json:"follows,omitempty"`
}

func packBatch(b workercmd.Batch) batch[workercmd.Command] {
	packed := batch[workercmd.Command]{Epoch: b.Epoch, ID: b.ID, Patience: b.Patience}
	for _, o := range b.Orders {
		packed.Orders = append(packed.Orders, batched[workercmd.Command]{workercmd.SpecOf(o.Command).Name, o.Command, o.Follows})
	}
	return packed
}

func decodeBatch(args json.RawMessage) (workercmd.Batch, error) {
	var packed batch[json.RawMessage]
	if err := json.Unmarshal(args, &packed); err != nil {
		return workercmd.Batch{}, err
	}
	b := workercmd.Batch{Epoch: packed.Epoch, ID: packed.ID, Patience: packed.Patience}
	for _, o := range packed.Orders {
		if o.Name == batchName || workercmd.SpecNamed(o.Name).Command == nil {
			return b, fmt.Errorf("a batch can't have the command %q", o.Name)
		}
		command, _, err := DecodeCommand(o.Name, o.Args)
		if err != nil {
			return b, fmt.Errorf("%s: %w", o.Name, err)
		}
		b.Orders = append(b.Orders, workercmd.Order{Command: command, Follows: o.Follows})
	}
	return b, nil
}

var batchName = workercmd.SpecOf(workercmd.Batch{}).Name

// Result is the wire form of a [workercmd.Result]. Name is that of a command whose answer has the
// type of Value, because the request for a batch's remaining results doesn't repeat its commands.
type Result[Value any] struct {
	Order   int           `json:"order"`
	Name    string        `json:"name,omitempty"`
	Value   Value         `json:"value,omitzero"`
	Error   *errdata.Data `json:"error,omitempty"`
	Dropped bool          `json:"dropped,omitempty"`
}

// EncodeResults returns the wire form of the answer to a [workercmd.Batch].
func EncodeResults(results workercmd.Results, errs *errdata.Codecs) []Result[any] {
	encoded := make([]Result[any], len(results))
	for i, r := range results {
		encoded[i] = Result[any]{Order: r.Order, Error: errs.Encode(r.Err), Dropped: r.Dropped}
		if r.Err == nil && r.Value != nil {
			encoded[i].Name, encoded[i].Value = workercmd.SpecAnswering(r.Value).Name, r.Value
		}
	}
	return encoded
}

// DecodeResults is the reverse of [EncodeResults].
func DecodeResults(text json.RawMessage, errs *errdata.Codecs) (results workercmd.Results, err error) {
	var encoded []Result[json.RawMessage]
	if err := json.Unmarshal(text, &encoded); err != nil {
		return nil, err
	}
	results = make(workercmd.Results, len(encoded))
	for i, r := range encoded {
		results[i] = workercmd.Result{Order: r.Order, Err: errs.Decode(r.Error), Dropped: r.Dropped}
		if like := workercmd.SpecNamed(r.Name).Answer; like != nil {
			if results[i].Value, err = decodeAs(like, r.Value); err != nil {
				return nil, err
			}
		}
	}
	return results, nil
}
