// Package enginecmd defines the commands for a node's KV engine and executes them, either in the
// manager or in the node's agent.
package enginecmd

import (
	"context"
	"encoding/json"
	"reflect"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Command is a request to an engine, as plain data that can be encoded as JSON. R is the type of
// its answer.
type Command[R any] interface {
	// Do executes the command on the engine.
	Do(ctx context.Context, at Engine) (R, error)
}

// Engine is what a command runs on: a connection with the command's bucket selected, if it has one.
type Engine struct {
	engineconn.KV
	// Server returns a connection without a selected bucket, to create and delete buckets.
	Server func() (engineconn.KV, error)
	// Publishing serialises changes to the maps that the engine gives clients, so that an older map
	// never replaces a newer one. It is nil if only one manager can publish maps.
	Publishing *KeyedLock
	// Meter measures the engine's machine. It is nil unless this process runs on that machine.
	Meter *hoststat.Meter
	// Fenced has the bucket's actives that the node's agent has stopped, because it was cut off.
	Fenced map[uint16]workercmd.Stopped
}

// Order is a command in transit.
type Order struct {
	// Name identifies the command to agents. Answer is a pointer that receives the answer.
	Name            string
	Command, Answer any
	// Changes is as in [Kind].
	Changes bool
	// Exclusive means that the command waits for the previous exclusive command on the bucket, even
	// if the caller of that command has gone.
	Exclusive bool
	// Do executes the command in this process.
	Do func(ctx context.Context, at Engine) error
}

// Send sends a command to a node's engine and waits for the answer. Errors keep their types.
type Send func(ctx context.Context, node, bucket string, o Order) error

// Ask runs a command on a node. A limit of 0 means no timeout. Ask does not queue behind other
// commands for the node.
func Ask[R any](ctx context.Context, send Send, limit time.Duration, node, bucket string, c Command[R]) (answer R, err error) {
	if limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	k := kindOf(c)
	err = send(ctx, node, bucket, Order{
		Name: k.Name, Command: c, Answer: &answer, Changes: k.Changes, Exclusive: k.Exclusive,
		Do: func(ctx context.Context, at Engine) (err error) {
			answer, err = c.Do(ctx, at)
			return err
		},
	})
	return answer, err
}

// Exec is [Ask] for a command without an answer.
func Exec(ctx context.Context, send Send, limit time.Duration, node, bucket string, c Command[None]) error {
	_, err := Ask(ctx, send, limit, node, bucket, c)
	return err
}

// None is the answer type of commands without an answer.
type None struct{}

// Kind describes a type of command, for agents.
type Kind struct {
	Name string
	// Changes means that the command modifies the engine, which only the leading manager may do.
	Changes bool
	// Exclusive is as in [Order].
	Exclusive bool
	// Read parses a command from JSON and returns a function that executes it.
	Read       func(text json.RawMessage) (do func(ctx context.Context, at Engine) (any, error), err error)
	of, answer reflect.Type
}

// effect classifies how a command affects the engine.
type effect int

const (
	reads effect = iota
	changes
	// replacesBucket is for commands that create, empty or delete a whole bucket. For each bucket,
	// they run one at a time, so that a new command can't overlap with one whose sender has given
	// up waiting.
	replacesBucket
)

func kind[C Command[R], R any](name string, e effect) Kind {
	return Kind{
		Name: "command/" + name, Changes: e != reads, Exclusive: e == replacesBucket,
		of: reflect.TypeFor[C](), answer: reflect.TypeFor[R](),
		Read: func(text json.RawMessage) (func(context.Context, Engine) (any, error), error) {
			var c C
			err := json.Unmarshal(text, &c)
			return func(ctx context.Context, at Engine) (any, error) { return c.Do(ctx, at) }, err
		},
	}
}

// Kinds lists all types of commands.
var Kinds = []Kind{
	kind[ReadStats]("read_stats", reads),
	kind[ReadCopies]("read_copies", reads),
	kind[ReadCopy]("read_copy", reads),
	kind[ReadPosition]("read_position", reads),
	kind[ReadFiles]("read_files", reads),
	kind[ReadMap]("read_map", reads),
	kind[ReadManifest]("read_manifest", reads),
	kind[ReadFeatures]("read_features", reads),
	kind[CountLogins]("count_logins", reads),
	kind[ReadGuest]("read_guest", reads),
	kind[Survey]("survey", reads),
	kind[MeasureDisk]("measure_disk", reads),
	kind[ReadAdmission]("look", reads),
	kind[Reach]("reach", reads),
	kind[ReadFileSupport]("read_file_support", reads),
	kind[CountDownloads]("count_downloads", reads),

	kind[Publish]("publish", changes),
	kind[SetManifest]("set_manifest", changes),
	kind[Compact]("compact", changes),
	kind[Create]("create", replacesBucket),
	kind[DeleteEmpty]("delete_empty", replacesBucket),
	kind[Unload]("unload", replacesBucket),
	kind[SetQuota]("set_quota", changes),
	kind[SetParam]("set_param", changes),
	kind[Erase]("erase", replacesBucket),
	kind[Admit]("admit", changes),
	kind[Shut]("shut", changes),
	kind[Drain]("drain", changes),
	kind[Revive]("revive", changes),
	kind[Demote]("demote", changes),
	kind[ReleaseSnapshots]("release_snapshots", changes),
}

// NameOf returns the name of a command's [Kind].
func NameOf(command any) string { return kindOf(command).Name }

func kindOf(command any) Kind {
	if i := slices.IndexFunc(Kinds, func(k Kind) bool { return k.of == reflect.TypeOf(command) }); i >= 0 {
		return Kinds[i]
	}
	return Kind{}
}
