package wire

import (
	"encoding/json"
	"fmt"
	"reflect"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// EncodeCommand returns a command as a request: its name and arguments.
func EncodeCommand(c workercmd.Command) (name string, args json.RawMessage, err error) {
	if name = workercmd.SpecOf(c).Name; name == "" {
		return "", nil, fmt.Errorf("%T is not a command that can be sent to an agent", c)
	}
	if b, isBatch := c.(workercmd.Batch); isBatch {
		args, err = json.Marshal(packBatch(b))
	} else {
		args, err = json.Marshal(c)
	}
	return name, args, err
}

// DecodeCommand is the reverse of [EncodeCommand]. ok is false if the request is not a command.
func DecodeCommand(name string, args json.RawMessage) (c workercmd.Command, ok bool, err error) {
	like := workercmd.SpecNamed(name).Command
	switch {
	case like == nil:
		return nil, false, nil
	case name == batchName:
		c, err = decodeBatch(args)
		return c, true, err
	}
	value, err := decodeAs(like, args)
	c, _ = value.(workercmd.Command)
	return c, true, err
}

// DecodeValue decodes the answer to a command other than a batch: see [DecodeResults].
func DecodeValue(c workercmd.Command, value json.RawMessage) (any, error) {
	if _, query := c.(workercmd.Query); query {
		packed, err := decodeAs(packedCopies{}, value)
		if err != nil {
			return nil, err
		}
		return packed.(packedCopies).unpack()
	}
	if answer := workercmd.SpecOf(c).Answer; answer != nil {
		return decodeAs(answer, value)
	}
	return nil, nil // the command has no answer
}

// decodeAs decodes text into a new value with the same type as the parameter like.
func decodeAs(like any, text json.RawMessage) (any, error) {
	value := reflect.New(reflect.TypeOf(like))
	if len(text) > 0 {
		if err := json.Unmarshal(text, value.Interface()); err != nil {
			return nil, err
		}
	}
	return value.Elem().Interface(), nil
}
