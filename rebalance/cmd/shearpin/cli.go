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
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/alecthomas/kong"
	"golang.org/x/term"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// Exit statuses.
const (
	exitComplete    = 0
	exitFailed      = 1
	exitUsage       = 2
	exitStopped     = 3 // the rebalance was stopped on request
	exitUnreachable = 4 // the manager does not answer
)

// streams are the process's input and output, its signals, and its whole command line.
type streams struct {
	args     []string
	in       io.Reader
	out, err io.Writer
	signals  chan os.Signal
	// cluster identifies the target cluster in confirmation prompts and results. It is only set for
	// a command that deletes or overwrites data.
	cluster *clusterName
}

// commandLine is the grammar that kong parses into.
type commandLine struct {
	Demo         demoCommand         `cmd:"" group:"Start" help:"Rebalance a trial cluster under load, and check its data."`
	Init         initCommand         `cmd:"" group:"Start" help:"Write the configuration of a manager, or of a whole cluster."`
	Certificates certificatesCommand `cmd:"" group:"Start" help:"Make certificates for managers, agents and engines."`

	Relist relistCommand `cmd:"" hidden:"" help:"Copy lists of machines from one configuration to another."`

	Serve  serveCommand  `cmd:"" group:"Run" help:"Run a manager."`
	Agent  agentCommand  `cmd:"" group:"Run" help:"Run a node's agent, which handles its incoming replication."`
	Engine engineCommand `cmd:"" group:"Run" help:"Run an installed KV engine."`
	Kvnode kvnodeCommand `cmd:"" group:"Run" help:"Run an embedded KV node, for trials and tests."`
	Reload reloadCommand `cmd:"" group:"Run" help:"Make the manager read its configuration again."`

	Machines machinesCommand `cmd:"" group:"Run" help:"Add, replace, restart and upgrade a cluster's machines over ssh."`

	Status  statusCommand  `cmd:"" group:"Inspect" help:"Show node and bucket health, and suggest fixes."`
	Wait    waitCommand    `cmd:"" group:"Inspect" help:"Wait until the cluster is healthy or balanced."`
	Explain explainCommand `cmd:"" group:"Inspect" help:"Show where a vbucket is and what is wrong with it."`
	Verify  verifyCommand  `cmd:"" group:"Inspect" help:"Compare the replicas of a bucket with their actives."`
	Reports reportsCommand `cmd:"" group:"Inspect" help:"Show recent rebalances and automatic failovers."`
	Events  eventsCommand  `cmd:"" group:"Inspect" help:"Show the event log."`
	Tree    treeCommand    `cmd:"" group:"Inspect" help:"Show the supervision tree."`
	Collect collectCommand `cmd:"" group:"Inspect" help:"Collect everything for a bug report in one file."`

	Nodes       nodesCommand       `cmd:"" group:"Nodes, buckets, users and documents" help:"List, add, edit, remove and retire nodes."`
	Buckets     bucketsCommand     `cmd:"" group:"Nodes, buckets, users and documents" help:"List, create, edit, flush, delete and adopt buckets."`
	Collections collectionsCommand `cmd:"" group:"Nodes, buckets, users and documents" help:"List, create, edit and delete scopes and collections."`
	Users       usersCommand       `cmd:"" group:"Nodes, buckets, users and documents" help:"List, add, edit and remove application users."`
	Get         getCommand         `cmd:"" group:"Nodes, buckets, users and documents" help:"Print the value of a document."`
	Set         setCommand         `cmd:"" group:"Nodes, buckets, users and documents" help:"Create or replace a document."`
	Backup      backupCommand      `cmd:"" group:"Nodes, buckets, users and documents" help:"Back up and restore a bucket or the whole cluster."`

	Plan      planCommand      `cmd:"" group:"Rebalance" help:"Show what a rebalance would do."`
	Rebalance rebalanceCommand `cmd:"" group:"Rebalance" help:"Spread the vbuckets over the nodes."`
	Pause     pauseCommand     `cmd:"" group:"Rebalance" help:"Pause the rebalance once its running moves have ended."`
	Resume    resumeCommand    `cmd:"" group:"Rebalance" help:"Resume a paused rebalance."`
	Stop      stopCommand      `cmd:"" group:"Rebalance" help:"Stop the rebalance, or cancel a pending replica rebuild."`
	AbortMove abortMoveCommand `cmd:"" group:"Rebalance" help:"Abort the move of one vbucket."`
	Throttle  throttleCommand  `cmd:"" group:"Rebalance" help:"Show or change the limits that slow rebalances down."`
	Retry     retryCommand     `cmd:"" group:"Rebalance" help:"Show or cancel the retry of a failed rebalance."`

	Failover     failoverCommand     `cmd:"" group:"Recover" help:"Fail over nodes: their replicas become active."`
	AutoFailover autoFailoverCommand `cmd:"" group:"Recover" help:"Show or change automatic failover."`
	AddBack      addBackCommand      `cmd:"" group:"Recover" help:"Add back a node that was failed over."`
	Promote      promoteCommand      `cmd:"" group:"Recover" help:"Choose which of a vbucket's conflicting copies becomes active."`
	PromoteKept  promoteKeptCommand  `cmd:"" group:"Recover" help:"Make diverged copies active."`
	KeepCopy     keepCopyCommand     `cmd:"" group:"Recover" help:"Choose which copy to keep if documents differ, and rebuild the others."`
	Janitor      janitorCommand      `cmd:"" group:"Recover" help:"Check all vbuckets against the map now, and repair them."`
	Maintenance  maintenanceCommand  `cmd:"" group:"Recover" help:"Show, begin or end a maintenance window."`
	Store        storeCommand        `cmd:"" group:"Recover" help:"Back up or restore the manager's store: maps, nodes and users, not documents."`
	Etcd         etcdCommand         `cmd:"" group:"Recover" help:"List, add and remove the members of etcd, or compact it."`

	Completion completionCommand `cmd:"" group:"Shell" help:"Print the completion script for a shell."`
	Man        manCommand        `cmd:"" group:"Shell" help:"Print the man page."`

	Version kong.VersionFlag `help:"Print the version, commit and commit date, and exit."`

	// The field chosen is the command that the line selects, and name is that command's full name,
	// such as "nodes add". If the line has a syntax error, they reflect the part that could be
	// parsed, and may be unset.
	chosen command
	name   string
	// The field typed lists the flags that appear on the command line. The field empty lists those
	// of them that were given an empty value, as in --group "".
	typed, empty []string
	// swallowed is the error to report if a flag's value is missing, and the parser has taken the
	// next flag as that value, as in "--reason --check".
	swallowed error
}

// command is one of the program's commands.
type command interface {
	// validate makes the checks that kong can't express.
	validate() error
	// run does the work and returns the exit status.
	run(s streams) int
}

func badFlag(flag string, value any, why string) error {
	return &demo.FlagError{Flag: flag, Value: fmt.Sprint(value), Why: why}
}

func checkPositive(flag string, d time.Duration) error {
	if d <= 0 {
		return badFlag(flag, d, "must be more than 0")
	}
	return nil
}

// hasInvalidUTF8 reports whether any argument contains invalid UTF-8. The command-line parser would
// silently replace such bytes.
func hasInvalidUTF8(args []string) bool {
	return slices.ContainsFunc(args, func(arg string) bool { return !utf8.ValidString(arg) })
}

// checkPath catches a flag whose value was forgotten: "--data --admin" would treat --admin as a
// file name.
func checkPath(flag, value string) error {
	if strings.HasPrefix(value, "-") {
		return badFlag(flag, value, "looks like a flag; if it is a file, write ./ in front of it")
	}
	return nil
}

// run runs the command in args and returns the exit status.
func run(args []string, s streams) int {
	if len(args) > 0 && args[0] == completeName {
		return complete(args[1:], s)
	}
	s = s.checked()
	s.args = asFlags(args)
	var cmd commandLine
	status, done, err := parse(&cmd, s.args, s)
	if done || s.outputError() != nil { // the parser only prints the help and the version
		return s.exitStatus(status, reads)
	}
	if err == nil {
		err = cmd.checkEmptyFlags()
	}
	if err == nil {
		err = cmd.chosen.validate()
	}
	if err != nil {
		return usageError(err, cmd.name, s)
	}
	return cmd.run(s)
}

// run runs the command once the command line has been parsed and validated, and returns the exit
// status. The safety checks depend on what kind of change the command makes: see [effect].
func (c *commandLine) run(s streams) int {
	e := effectOf(c.chosen)
	if e == serves || e == handsOver {
		// Ignore output errors, so that a service keeps running even if its log can't be written.
		// Likewise, a successful "engine --hand-over" must exit with status 0, or the tool that ran
		// it would not go on to reboot the machine.
		outliveReaders()
		return c.chosen.run(s.unchecked())
	}
	var err error
	switch s.cluster, err = c.settleCluster(s); {
	case errors.Is(err, errInterrupted):
		return s.exitStatus(reportError(err, exitFailed, wantsJSON(s.args), s), reads)
	case err != nil:
		return s.exitStatus(reportError(err, exitUsage, wantsJSON(s.args), s), reads)
	}
	return s.exitStatus(c.chosen.run(s), e)
}

// asFlags turns the commands "version" and "help COMMAND", which many programs have, into the
// equivalent flags.
func asFlags(args []string) []string {
	switch {
	case len(args) == 1 && args[0] == "version":
		return []string{"--version"}
	case len(args) > 0 && args[0] == "help":
		return append(slices.Clone(args[1:]), "--help")
	}
	return args
}

// parse parses the arguments into cmd. If the parser has fully handled the command line itself, as
// it does for --help, parse returns an exit status and true. The caller must then exit with that
// status instead of running the command.
func parse(cmd *commandLine, args []string, s streams) (status int, done bool, err error) {
	if parseOneCommand(cmd, args) {
		return 0, false, nil
	}
	parser, err := grammar(cmd, s, func(code int) { status, done = code, true })
	if err != nil {
		return 0, false, fmt.Errorf("command line: %w", err)
	}
	parsed, err := parser.Parse(args)
	if wrong, ok := errors.AsType[*kong.ParseError](err); ok {
		parsed = wrong.Context
		err = withoutGoTypes(withFlagHints(err, parsed))
	}
	cmd.choose(parsed)
	return status, done, err
}

// parseOneCommand is the fast path for parsing. It builds a parser for just the command named by
// the first argument, because building one for all commands takes longer than most commands take to
// run: see BenchmarkParsing. It returns false on a syntax error or a request for help, and the
// caller then falls back on the full parser.
func parseOneCommand(cmd *commandLine, args []string) bool {
	if len(args) == 0 || args[0] != strings.ToLower(args[0]) {
		return false
	}
	var name strings.Builder // the field's name: AbortMove for abort-move
	for word := range strings.SplitSeq(args[0], "-") {
		if word == "" {
			return false
		}
		name.WriteString(strings.ToUpper(word[:1]) + word[1:])
	}
	field, found := reflect.TypeFor[commandLine]().FieldByName(name.String())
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

// choose records the selected command.
func (c *commandLine) choose(parsed *kong.Context) {
	if parsed == nil || parsed.Selected() == nil {
		return
	}
	node := parsed.Selected()
	c.name = strings.TrimPrefix(node.FullPath(), "shearpin ")
	c.chosen, _ = node.Target.Addr().Interface().(command)
	c.typed, c.empty = typedFlags(parsed)
	c.swallowed = checkSwallowedFlags(parsed)
	if flags, ok := c.chosen.(interface{ setTyped(flags []string) }); ok {
		flags.setTyped(c.typed)
	}
}

// withFlagHints improves the error for an unknown short flag: it suggests the flags that the letter
// may stand for.
func withFlagHints(err error, parsed *kong.Context) error {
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

// wrongNumber and wrongTime match the parser's error messages.
var (
	wrongNumber = regexp.MustCompile(`expected a valid (\d+) bit u?int but got (".*")`)
	wrongTime   = regexp.MustCompile(`expected duration but got (".*?"): .*`)
)

// withoutGoTypes rewrites a parse error to describe the expected format instead of the Go type.
func withoutGoTypes(err error) error {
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

// grammar builds the command-line parser. After handling a flag such as --help, the parser calls
// the given function in place of os.Exit.
func grammar(cmd any, s streams, exit func(code int), more ...kong.Option) (*kong.Kong, error) {
	return kong.New(cmd, append(more,
		kong.Name("shearpin"),
		kong.Description("Supervised vbucket replication and rebalance for Couchbase-compatible KV nodes."),
		kong.Help(help),
		kong.Writers(s.out, s.err),
		kong.Exit(exit),
		kong.PostBuild(unsetEmptyVariables),
		kong.TypeMapper(reflect.TypeFor[time.Duration](), kong.MapperFunc(decodeDuration)),
		kong.WithHyphenPrefixedParameters(true),
		kong.Vars{
			"version": thisBuild().String(), "faults": strings.Join(demo.Faults(), ", "),
			"max_disk_use": strconv.Itoa(backup.DefaultMaxDiskUse),
		},
		longHelp,
	)...)
}

// decodeDuration replaces kong's parser of durations, which doesn't know days.
func decodeDuration(ctx *kong.DecodeContext, target reflect.Value) error {
	token, err := ctx.Scan.PopValue("duration")
	if err != nil {
		return err
	}
	d, err := timing.ParseDuration(token.String())
	if err != nil {
		return fmt.Errorf("expected duration but got %q: %w", token.String(), err)
	}
	target.SetInt(int64(d))
	return nil
}

// longHelp holds the help texts that are too long for a struct tag, since tags can't span lines.
var longHelp = kong.Vars{
	"eviction": "value_only (the default) keeps all keys in memory; full_eviction can evict keys as well as values. " +
		"If ephemeral: fail_new_data (the default) or auto_delete. Cannot be changed later.",
	"discard_diverged": "Let the next rebalance delete this node's diverged copies, " +
		"which hold writes that were not replicated before the failover. " +
		"It saves those writes first. Without this flag, such a rebalance is refused.",
	"edited_nodes": "The node's name. To change several addresses, " +
		"give NAME=HOST:PORT for each node and no flags; after a comma, add the address of its agent. " +
		"The addresses change together, so nodes can swap them.",
	"addresses": "The other addresses of a machine, for its certificates. etcd needs those that the machine sends from.",
}

// help lists the top-level commands by task, one per line. The help for a single command lists its
// subcommands and flags.
func help(options kong.HelpOptions, ctx *kong.Context) error {
	if ctx.Selected() == nil {
		options.Compact, options.NoExpandSubcommands = true, true
	}
	return kong.DefaultHelpPrinter(options, ctx)
}

// usageError reports an invalid command line, and returns the exit status. If --json was given, and
// the line names the demo command, the error is printed as a failed demo result in JSON.
func usageError(err error, command string, s streams) int {
	// An invalid flag may have stopped the parser before it reached the command's name.
	first := slices.IndexFunc(s.args, func(arg string) bool { return !strings.HasPrefix(arg, "-") })
	isDemo := command == demoName || (command == "" && first >= 0 && s.args[first] == demoName)
	if isDemo && wantsJSON(s.args) {
		printJSON(s.out, demo.Failed(err))
		return exitUsage
	}
	help := strings.TrimPrefix(command+" --help", " ")
	fmt.Fprintf(s.err, "shearpin: %v\nTry: shearpin %s\n", err, help)
	return exitUsage
}

// wantsJSON reports whether --json appears in the arguments. It scans them itself, so that it also
// works for a command line that has failed to parse.
func wantsJSON(args []string) bool {
	return slices.ContainsFunc(args, func(arg string) bool {
		value, found := strings.CutPrefix(arg, "--json=")
		return arg == "--json" || (found && slices.Contains([]string{"true", "1", "yes"}, strings.ToLower(value)))
	})
}

// isTerminal reports whether stream is a terminal, and so can be used for a progress
// bar or a prompt.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// fail prints an error, and returns the given exit status.
func fail(err error, status int, s streams) int {
	fmt.Fprintf(s.err, "shearpin: %v\n", err)
	return status
}

// finish prints a command's error, if any, and returns the matching exit status. It ignores an
// error from writing to standard output, because [streams.exitStatus] reports that later.
func finish(err error, s streams) int {
	if err != nil && !errors.Is(err, s.outputError()) {
		return fail(err, exitFailed, s)
	}
	return exitComplete
}

// errInterrupted means that a signal ended the run.
var errInterrupted = errors.New("interrupted")

// interruptible returns a context that is cancelled by the next signal, and a function to call when
// the command has finished. No signal is lost. Once that function has returned, each signal has
// either cancelled the context, or is still in the signal channel for the next reader.
func interruptible(s streams) (ctx context.Context, done func()) {
	ctx, interrupt := context.WithCancelCause(context.Background())
	finished := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		select {
		case <-s.signals:
			interrupt(errInterrupted)
		case <-finished:
			interrupt(nil)
		}
	})
	return ctx, sync.OnceFunc(func() {
		close(finished)
		watching.Wait()
	})
}

// shutdownTimeout is how long the program may spend cleaning up after a signal; a manager gets
// extra time. After that it exits anyway, so that it never hangs. It is also the timeout for
// one-off requests that can't be interrupted by a signal.
const shutdownTimeout = 20 * time.Second
