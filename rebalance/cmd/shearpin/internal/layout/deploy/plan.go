// Package deploy plans the work on a cluster's machines as named steps, and runs it over ssh. See
// [Plan].
package deploy

import (
	"cmp"
	"context"
	"embed"
	"fmt"
	"io"
	"io/fs"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// Planner builds the plans for one cluster.
type Planner struct {
	*layout.Cluster

	dir string
}

// For returns the planner for a cluster and its folder.
func For(c *layout.Cluster, dir string) Planner { return Planner{c, dir} }

// Plan is an operation on a cluster's machines. Building a plan touches neither files nor machines.
// A plan that has stopped, even in the middle of a step, must be safe to run again from its
// beginning.
type Plan struct {
	// Notes are what the operator should know before agreeing, such as the effect on clients.
	Notes []string
	Steps []Step
	// Operator holds the settings for running the plan, such as the ssh login. The caller fills it
	// in before running or printing the plan.
	Operator Operator

	// The command field is the command line that runs this plan again, and is what the history of
	// changes records. The resumes field is true if the plan also finishes the work of an earlier,
	// unfinished plan.
	command string
	resumes bool
}

// Operator says how a plan is run.
type Operator struct {
	// User is the ssh login on the machines. The default is root; any other user needs
	// passwordless sudo.
	User string
	// Program is the path of this program.
	Program string
	// Down lists the addresses of machines that the operator has declared down with --assume-down.
	// The plan doesn't check whether they respond.
	Down []string
}

// Step is a named command. The plan stops at the first step that fails.
type Step struct {
	Command

	Name string
	// If lists the step's conditions, which are evaluated in order. The step is skipped unless all
	// are true.
	If []Condition
	// Failure is printed if the step fails.
	Failure string
}

// Condition is true if its command succeeds. The command must print nothing to standard output. If
// its machine doesn't answer, the plan stops.
type Condition struct {
	Command

	// Name describes the condition in the list of steps that the operator sees. Leave it empty to
	// hide the condition, for example if it merely skips work that an interrupted run has already
	// done.
	Name string
}

// Command is a shell command line, and the machine on which it runs.
type Command struct {
	// Run is the shell command line. On says where it runs: the address of a machine, [anyManager],
	// or "" for the operator's own machine.
	//
	// On a cluster's machine, the command runs as root in /etc/shearpin, and may call the shell
	// functions in this package's directory machine/. On the operator's machine, it may call those
	// in operator/.
	On, Run string
	// Files, if set, is a folder on the operator's machine to send along with the command. The path
	// must be quoted for the shell. The target machine gets a temporary copy of the folder, and the
	// command finds it at $files.
	Files string
	// Heir is an alternative to [Command].Files for a host that is joining the cluster. The command
	// is sent the files generated for the named host, with settings copied from a running machine.
	Heir string
	// Input lists commands whose output is piped into this command. The pipeline ignores their exit
	// statuses, so this command must itself detect incomplete input, and fail.
	//
	// Input can't be combined with Files or [anyManager], or be used in a [Condition].
	Input []Command
}

// anyManager is the machine that [Plan.chooseManager] has picked.
const anyManager = "$manager"

//go:embed operator machine
var scripts embed.FS

// functions returns the shell functions for one end of the ssh connection; the argument side is
// "operator" or "machine". It concatenates the embedded scripts in the directory of that name, in
// alphabetical order, which puts base.sh first.
func functions(side string) string {
	names, _ := fs.Glob(scripts, side+"/*.sh") // the pattern is valid
	return strings.Join(layout.Texts(names, func(name string) string {
		text, _ := scripts.ReadFile(name) // an embedded file is always readable
		return string(text)
	}), "\n")
}

// String lists the steps and the notes for the operator.
func (p *Plan) String() string {
	var text strings.Builder
	for i, s := range p.Steps {
		fmt.Fprintf(&text, "%3d. %s", i+1, s.Name)
		joint := ", if "
		for _, c := range s.If {
			if c.Name != "" {
				text.WriteString(joint + c.Name)
				joint = " and "
			}
		}
		text.WriteString("\n")
	}
	for _, note := range p.Notes {
		text.WriteString(note + "\n")
	}
	return text.String()
}

// Script returns the plan as a shell script, with one line for each step.
func (p *Plan) Script() string {
	var text strings.Builder
	user, program := cmp.Or(p.Operator.User, "root"), cmp.Or(p.Operator.Program, "shearpin")
	fmt.Fprintf(&text, "%s\nuser=%s program=%s down=%s donor=''\n", functions("operator"),
		advice.Word(user), advice.Word(program), advice.Word(strings.Join(p.Operator.Down, " ")))
	fmt.Fprintf(&text, "\nmachine_functions() {\ncat << 'END'\n%sEND\n}\n\n", functions("machine"))
	for i, s := range p.Steps {
		fmt.Fprintf(&text, "step %d/%d %s %s; %s\n", i+1, len(p.Steps), advice.Word(s.Name), advice.Word(s.Failure), s.guardedShell())
	}
	return text.String()
}

// Run carries the plan out with the system's sh and ssh. It executes the text that [Plan.Script]
// returns, so running a plan directly has the same effect as printing its script and running that.
// Progress goes to stderr. When ctx ends, no further step begins, but the current one may still
// finish.
func (p *Plan) Run(ctx context.Context, stdout, stderr io.Writer) error {
	shell := exec.CommandContext(ctx, "sh")
	// The shell reads the script from its standard input. Redirect the input of the script's
	// commands, or ssh would consume the rest of the script.
	shell.Stdin = strings.NewReader("{\n" + p.Script() + "} < /dev/null\n")
	shell.Stdout = stdout
	shell.Stderr = stderr
	shell.WaitDelay = 5 * time.Second
	shell.Cancel = func() error { return shell.Process.Signal(syscall.SIGTERM) } // which the last step ignores
	switch err := shell.Run(); {
	case shell.ProcessState != nil && shell.ProcessState.Success():
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	default:
		return err
	}
}

// guardedShell returns shell code that runs the step's command if its conditions hold.
func (s Step) guardedShell() string {
	if len(s.If) == 0 {
		return s.shell()
	}
	return fmt.Sprintf("if %s; then %s; else skip; fi", allTrue(s.If), s.shell())
}

// allTrue returns shell code that tests whether all conditions hold.
func allTrue(conditions []Condition) string {
	var tests []string
	for _, c := range conditions {
		test := c.Run
		if c.On != "" {
			// Make the condition print its result. Its exit status would be ambiguous, because ssh
			// exits with an error when the connection fails.
			c.Run = "if " + c.Run + "; then echo yes; else echo no; fi"
			test = "says_yes " + c.shell()
		}
		tests = append(tests, test)
	}
	return strings.Join(tests, " && ")
}

func (c Command) shell() string {
	line := c.Run
	switch {
	case c.Heir != "":
		line = fmt.Sprintf("send_inherited %s %s %s", c.Heir, c.On, advice.Word(c.Run))
	case c.Files != "":
		line = fmt.Sprintf("send %s %s %s", c.Files, c.On, advice.Word(c.Run))
	case c.On == anyManager:
		line = "on_manager " + advice.Word(c.Run)
	case c.On != "" && len(c.Input) > 0:
		line = fmt.Sprintf("feed %s %s", c.On, advice.Word(c.Run))
	case c.On != "":
		line = fmt.Sprintf("on %s %s", c.On, advice.Word(c.Run))
	}
	if len(c.Input) == 0 {
		return line
	}
	return fmt.Sprintf("{ %s; } | %s", strings.Join(layout.Texts(c.Input, Command.shell), "; "), line)
}
