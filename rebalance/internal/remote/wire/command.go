package wire

import (
	"encoding/json"
	"fmt"
	"reflect"

	"github.com/shearpin/shearpin/rebalance/internal/agentcmd"
)

// command is a type of [agentcmd.Command] with the type of its answer, nil for none.
type command struct {
	name            string
	command, answer any
}

var commands = []command{
	{"prepare", agentcmd.Prepare{}, nil},
	{"set_state", agentcmd.SetState{}, nil},
	{"set_stream", agentcmd.SetStream{}, nil},
	{"takeover", agentcmd.Takeover{}, nil},
	{"delete_copy", agentcmd.DeleteCopy{}, nil},
	{"apply_states", agentcmd.ApplyStates{}, nil},
	{"open_streams", agentcmd.OpenStreams{}, nil},
	{"end_streams", agentcmd.EndStreams{}, nil},
	{"admit_clients", agentcmd.EnableTraffic{}, nil},
	{"release_owner", agentcmd.Release{}, nil},
	{"end_replications", agentcmd.EndReplications{}, nil},
	{"expel", agentcmd.Expel{}, agentcmd.Expelled{}},
	{"read_seqno", agentcmd.ReadSeqno{}, agentcmd.Seqnos{}},
	{"await_persisted", agentcmd.AwaitPersisted{}, agentcmd.Persisted{}},
	{"read_estimate", agentcmd.ReadBackfill{}, agentcmd.Backfill{}},
	{"read_digest", agentcmd.ReadDigest{}, agentcmd.Digest{}},
	{"read_history", agentcmd.ReadHistory{}, agentcmd.History{}},
	{"read_replication", agentcmd.ReadReplication{}, agentcmd.Replication{}},
	{"query", agentcmd.Query{}, agentcmd.Copies{}},
}

// EncodeCommand returns a command as a request: its name and arguments.
func EncodeCommand(c agentcmd.Command) (name string, args json.RawMessage, err error) {
	for _, known := range commands {
		if reflect.TypeOf(known.command) == reflect.TypeOf(c) {
			args, err = json.Marshal(c)
			return known.name, args, err
		}
	}
	return "", nil, fmt.Errorf("%T is no command for agents", c)
}

// DecodeCommand is the reverse of [EncodeCommand]. ok is false if the request is not a command.
func DecodeCommand(name string, args json.RawMessage) (c agentcmd.Command, ok bool, err error) {
	for _, known := range commands {
		if known.name == name {
			value, err := decodeAs(known.command, args)
			if err != nil {
				return nil, true, err
			}
			return value.(agentcmd.Command), true, nil //nolint:forcetypeassert // the table has commands
		}
	}
	return nil, false, nil
}

// DecodeValue decodes the answer to a command.
func DecodeValue(c agentcmd.Command, value json.RawMessage) (any, error) {
	for _, known := range commands {
		if reflect.TypeOf(known.command) == reflect.TypeOf(c) && known.answer != nil {
			return decodeAs(known.answer, value)
		}
	}
	return nil, nil
}

// decodeAs decodes a value of the same type as like.
func decodeAs(like any, text json.RawMessage) (any, error) {
	value := reflect.New(reflect.TypeOf(like))
	if len(text) > 0 {
		if err := json.Unmarshal(text, value.Interface()); err != nil {
			return nil, err
		}
	}
	return value.Elem().Interface(), nil
}
