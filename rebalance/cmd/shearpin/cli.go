package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"golang.org/x/term"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
)

// Exit statuses.
const (
	exitComplete = 0
	exitFailed   = 1
	exitUsage    = 2
	// exitStopped: the rebalance was stopped on request. exitUnreachable: the manager does not answer.
	exitStopped     = 3
	exitUnreachable = 4
)

// streams are the process's input and output, and its signals.
type streams struct {
	in       io.Reader
	out, err io.Writer
	signals  <-chan os.Signal
}

// commandLine is the grammar that kong parses into.
type commandLine struct {
	Demo   demoCommand   `cmd:"" name:"demo" help:"Rebalance a cluster of embedded nodes under load, optionally with a fault, and check that nothing was lost."`
	Kvnode kvnodeCommand `cmd:"" name:"kvnode" help:"Run one embedded KV node until interrupted; inject faults over HTTP."`
	Serve  serveCommand  `cmd:"" name:"serve" help:"Run the manager until interrupted: replication, janitor, and the control API that the commands below use."`

	Agent agentCommand `cmd:"" name:"agent" help:"Run the agent of a KV node until interrupted: the replications into it, for managers on other machines."`

	Rebalance    rebalanceCommand    `cmd:"" help:"Rebalance the vbuckets across the nodes and show progress until done."`
	Plan         planCommand         `cmd:"" help:"Show what a rebalance would do, without doing it."`
	Status       statusCommand       `cmd:"" help:"Show what the manager is doing and the health of each bucket."`
	Explain      explainCommand      `cmd:"" help:"Explain where a vbucket is, why it is held or does not move, and what to do."`
	Verify       verifyCommand       `cmd:"" help:"Compare the replicas of a bucket with their actives, without holding up anybody."`
	Wait         waitCommand         `cmd:"" help:"Wait until the cluster is healthy, balanced, or serves a bucket; for scripts."`
	Reload       reloadCommand       `cmd:"" help:"Read the configuration again and apply what can change while the manager runs."`
	Stop         stopCommand         `cmd:"" help:"Stop the running rebalance."`
	Pause        pauseCommand        `cmd:"" help:"Pause the running rebalance: moves in progress finish, no new ones start."`
	Resume       resumeCommand       `cmd:"" help:"Resume a paused rebalance."`
	AbortMove    abortMoveCommand    `cmd:"" help:"Abort the move of one vbucket before its takeover; the others continue."`
	Retry        retryCommand        `cmd:"" help:"Show or cancel the pending retry of a failed rebalance."`
	AutoFailover autoFailoverCommand `cmd:"" help:"Show or change whether nodes that stay down are failed over automatically."`
	Maintenance  maintenanceCommand  `cmd:"" help:"Show, begin or end a time in which nothing happens by itself."`
	Failover     failoverCommand     `cmd:"" help:"Fail over nodes: replicas elsewhere become active."`
	AddBack      addBackCommand      `cmd:"" help:"Add back a node that was failed over."`
	Promote      promoteCommand      `cmd:"" help:"End the conflict of a vbucket: make one of its copies the active."`
	PromoteKept  promoteKeptCommand  `cmd:"" help:"Make copies active that were kept because they have changes which their actives lack."`
	Nodes        nodesCommand        `cmd:"" help:"List, add and remove nodes."`
	Buckets      bucketsCommand      `cmd:"" help:"List, create, edit, flush, delete and adopt buckets; show their maps."`
	Store        storeCommand        `cmd:"" help:"Back up and restore the manager's store."`
	Janitor      janitorCommand      `cmd:"" help:"Run the janitor on all buckets now."`
	Tree         treeCommand         `cmd:"" help:"Show the supervision tree."`
	Collect      collectCommand      `cmd:"" help:"Collect everything for a bug report in one file, as far as the manager and the nodes answer."`
	Reports      reportsCommand      `cmd:"" help:"Show the reports of recent rebalances."`

	Certificates certificatesCommand `cmd:"" help:"Make certificates for managers and agents, so that they trust each other."`

	Events   eventsCommand   `cmd:"" help:"Show the event log, one event per line."`
	Throttle throttleCommand `cmd:"" help:"Show or change the limits that slow rebalances down."`

	Init       initCommand       `cmd:"" help:"Write a configuration to start from, with comments, and a token for the page."`
	Get        getCommand        `cmd:"" help:"Print the value of a document."`
	Set        setCommand        `cmd:"" help:"Create or replace a document."`
	Completion completionCommand `cmd:"" help:"Print the script that completes commands, flags, nodes and buckets in a shell."`
	Man        manCommand        `cmd:"" help:"Print the man page."`

	Version kong.VersionFlag `help:"Print the version, its commit and that commit's date, and exit."`

	// chosen is the command on the line, as far as it could be parsed, and name what it is called: "nodes add". Both
	// may be empty.
	chosen command
	name   string
}

// command is one of the program's commands.
type command interface {
	// validate checks what kong cannot.
	validate() error
	// run does the work and returns the exit status. args are the whole command line, for errors.
	run(args []string, s streams) int
}

// demoName is the command that can report even a bad command line as JSON.
const demoName = "demo"

// demoCommand is the demo and how its result is shown.
type demoCommand struct {
	demo.Options

	JSON  bool   `name:"json" help:"Print the result as one JSON object on standard output; progress and the line of --hold go to standard error."`
	Trace string `placeholder:"FILE" help:"Write a trace to FILE: JSON lines, timed in monotonic nanoseconds (t_ns)."`
	Hold  bool   `help:"When done, keep nodes and replication running until interrupted. Prints a JSON line with their addresses and a file of every acknowledged key and value."`
}

func (c *demoCommand) validate() error {
	if err := checkPath("--trace", c.Trace); err != nil {
		return err
	}
	c.Agents = c.Agents || c.Page || c.Fault == demo.KillNode // these need a control API
	return c.Check()
}

// checkPath catches a forgotten value: "--data --admin" would take --admin for a file.
func checkPath(flag, value string) error {
	if strings.HasPrefix(value, "-") {
		return &demo.FlagError{Flag: flag, Value: value, Why: "looks like a flag; if it is a file, write ./ in front of it"}
	}
	return nil
}

// run runs the command in args and returns the exit status.
func run(args []string, s streams) int {
	if len(args) > 0 && args[0] == completeName {
		return complete(args[1:], s)
	}
	args = asFlags(args)
	var cmd commandLine
	status, done, err := parse(&cmd, args, s)
	if done {
		return status
	}
	if err == nil {
		err = cmd.chosen.validate()
	}
	if err != nil {
		return usageError(err, cmd.name, args, s)
	}
	return cmd.chosen.run(args, s)
}

// asFlags understands "version", and "help" before a command: many programs have these as commands.
func asFlags(args []string) []string {
	switch {
	case len(args) == 1 && args[0] == "version":
		return []string{"--version"}
	case len(args) > 0 && args[0] == "help":
		return append(slices.Clone(args[1:]), "--help")
	}
	return args
}

// parse fills cmd. done means that a flag such as --help has already been served; status is then the exit status.
func parse(cmd *commandLine, args []string, s streams) (status int, done bool, err error) {
	if parseAlone(cmd, args) {
		return 0, false, nil
	}
	parser, err := grammar(cmd, s, func(code int) { status, done = code, true })
	if err != nil {
		return 0, false, fmt.Errorf("command line: %w", err)
	}
	parsed, err := parser.Parse(args)
	var wrong *kong.ParseError
	if errors.As(err, &wrong) {
		parsed = wrong.Context
		err = plainly(hinted(err, parsed))
	}
	cmd.choose(parsed)
	return status, done, err
}

// parseAlone parses a line with the grammar of its command only, since that of all commands costs as much time as most commands take. Whatever
// is wrong or asked about the line is left to the whole grammar.
func parseAlone(cmd *commandLine, args []string) bool {
	if len(args) == 0 || args[0] != strings.ToLower(args[0]) {
		return false
	}
	name := "" // of the field: abort-move is in AbortMove
	for word := range strings.SplitSeq(args[0], "-") {
		if word == "" {
			return false
		}
		name += strings.ToUpper(word[:1]) + word[1:]
	}
	field, found := reflect.TypeFor[commandLine]().FieldByName(name)
	if _, isCommand := field.Tag.Lookup("cmd"); !found || !isCommand {
		return false
	}
	asked := false
	target := reflect.ValueOf(cmd).Elem().FieldByIndex(field.Index).Addr().Interface()
	parser, err := grammar(&struct{}{}, streams{out: io.Discard, err: io.Discard}, func(int) { asked = true },
		kong.DynamicCommand(args[0], "", "", target))
	if err == nil {
		var parsed *kong.Context
		if parsed, err = parser.Parse(args); err == nil && !asked {
			cmd.choose(parsed)
			return true
		}
	}
	*cmd = commandLine{}
	return false
}

// choose notes the command on the line.
func (c *commandLine) choose(parsed *kong.Context) {
	if parsed == nil || parsed.Selected() == nil {
		return
	}
	node := parsed.Selected()
	c.name = strings.TrimPrefix(node.FullPath(), "shearpin ")
	c.chosen, _ = node.Target.Addr().Interface().(command)
	if asks, ok := c.chosen.(interface{ setTyped(flags []string) }); ok {
		asks.setTyped(typed(parsed))
	}
}

// hinted names the flags that a single letter may stand for, instead of the only one that has a short form.
func hinted(err error, parsed *kong.Context) error {
	letter, found := strings.CutPrefix(err.Error(), "unknown flag -")
	if !found || strings.HasPrefix(letter, "-") || letter == "" {
		return err
	}
	var names []string
	for _, group := range parsed.Flags() {
		if strings.HasPrefix(group.Name, letter[:1]) && !group.Hidden {
			names = append(names, "--"+group.Name)
		}
	}
	text := "unknown flag -" + letter[:1]
	if len(names) > 0 {
		text += ", did you mean " + strings.Join(names, " or ") + "?"
	}
	return errors.New(text)
}

// wrongNumber and wrongTime are how the parser says it.
var (
	wrongNumber = regexp.MustCompile(`expected a valid (\d+) bit u?int but got (".*")`)
	wrongTime   = regexp.MustCompile(`expected duration but got (".*?"): .*`)
)

// plainly says what a value has to look like, instead of what type it has in the program.
func plainly(err error) error {
	text := err.Error()
	if found := wrongNumber.FindStringSubmatch(text); found != nil && found[1] == "16" {
		text = strings.Replace(text, found[0], found[2]+" is not a number from 0 to 65535", 1)
	}
	text = wrongNumber.ReplaceAllString(text, "$2 is not a whole number")
	text = wrongTime.ReplaceAllString(text, "$1 is not a time such as 30s, 5m or 2h")
	if text == err.Error() {
		return err
	}
	return errors.New(text)
}

// typed lists the flags on the command line.
func typed(parsed *kong.Context) (flags []string) {
	for _, part := range parsed.Path {
		if part.Flag != nil && !part.Resolved {
			flags = append(flags, "--"+part.Flag.Name)
		}
	}
	return flags
}

// grammar builds the parser; flags such as --help call exit.
func grammar(cmd any, s streams, exit func(code int), more ...kong.Option) (*kong.Kong, error) {
	return kong.New(cmd, append(more,
		kong.Name("shearpin"),
		kong.Description("Supervised vbucket replication and rebalance for Couchbase-compatible KV nodes."),
		kong.Writers(s.out, s.err),
		kong.Exit(exit),
		kong.WithHyphenPrefixedParameters(true),
		kong.Vars{"version": thisBuild().String(), "faults": strings.Join(demo.Faults(), ", ")},
	)...)
}

// usageError reports a bad command line. The demo's can be reported as JSON.
func usageError(err error, command string, args []string, s streams) int {
	if (command == "" || command == demoName) && wantsJSON(args) {
		printJSON(s.out, demo.Failed(err))
		return exitUsage
	}
	help := strings.TrimPrefix(command+" --help", " ")
	fmt.Fprintf(s.err, "shearpin: %v\nTry: shearpin %s\n", err, help)
	return exitUsage
}

// wantsJSON looks for --json anywhere, because the line may not have parsed.
func wantsJSON(args []string) bool {
	return slices.ContainsFunc(args, func(arg string) bool {
		value, found := strings.CutPrefix(arg, "--json=")
		return arg == "--json" || found && slices.Contains([]string{"true", "1", "yes"}, strings.ToLower(value))
	})
}

// isTerminal says whether a stream can show a progress bar, or answer a question.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// fail prints why a command ends, and returns its exit status.
func fail(err error, status int, s streams) int {
	fmt.Fprintf(s.err, "shearpin: %v\n", err)
	return status
}

// errInterrupted means that a signal ended the run.
var errInterrupted = errors.New("interrupted")

// interruptible returns a context that the next signal ends. Call done when the command is.
func interruptible(s streams) (ctx context.Context, done func()) {
	ctx, interrupt := context.WithCancelCause(context.Background())
	go func() {
		select {
		case <-s.signals:
			interrupt(errInterrupted)
		case <-ctx.Done():
		}
	}()
	return ctx, func() { interrupt(nil) }
}
