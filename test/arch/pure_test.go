package arch

import (
	"go/ast"
	"go/token"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// All layers have the same structure: a pure machine decides, an actor acts. The deciding code
// takes an event and returns effects, so that it can be explored, simulated and fuzzed exactly as
// it is shipped. That applies to these packages, to files named after a machine or a decision, and
// to all methods of types declared in such files. They use no socket, file, clock, lock, logger or
// goroutine, and no randomness except from a given seed.
var purePackages = []string{
	"dcp/mcbp", "dcp/kvnode/internal/subdoc", "rebalance/vbmap", "rebalance/schedule",
	"rebalance/internal/move", "rebalance/internal/capacity", "rebalance/internal/insync", "rebalance/internal/backlog",
}

// impure are packages that decisions must not use.
var impure = []string{
	"net", "os", "io/fs", "log", "sync", "syscall", "unsafe",
	module + "/supervisor", module + "/actors/task",
}

// only lists what a decision may use of packages that can do more. It may distinguish processes,
// exit reasons and context errors, but not start, send or wait; and it may use random numbers from
// the caller's seed.
var only = map[string][]string{
	"actors": {
		"PID", "Ref", "Normal", "Shutdown", "ShutdownWith", "Killed", "NoProcess",
		"ErrIgnore", "AlreadyStartedError", "IsNormal", "PanicError",
	},
	"context": {"Canceled", "DeadlineExceeded"},
	"timing":  {"NextTick"},
	"rand":    {"New", "NewPCG", "NewChaCha8", "NewZipf", "Rand", "PCG", "ChaCha8", "Source", "Zipf"},
}

// clocks are the functions of package time that read the real time.
var clocks = []string{"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker"}

func TestStateMachinesHaveNoSideEffects(t *testing.T) {
	sources := goFiles(t)
	types := machineTypes(sources)
	assert.NotEmpty(t, types, "no file is named for a machine")
	for _, s := range sources {
		if s.test || (!slices.Contains(purePackages, s.dir) && !partOfMachine(s, types)) {
			continue
		}
		for _, imported := range s.imports() {
			for _, p := range impure {
				assert.Falsef(t, within(imported, p), "%s imports %s", s.file, imported)
			}
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			if what := act(n); what != "" {
				assert.Failf(t, "a decision acts", "%s: %s", s.at(n), what)
			}
			return true
		})
	}
}

// act describes a side effect that a decision must not have, or returns "".
func act(n ast.Node) string {
	switch n := n.(type) {
	case *ast.GoStmt:
		return "starts a goroutine"
	case *ast.ChanType, *ast.SelectStmt:
		return "waits on a channel"
	case *ast.SelectorExpr:
		from, _ := n.X.(*ast.Ident)
		if from == nil {
			return ""
		}
		allowed, limited := only[from.Name]
		clock := from.Name == "time" && slices.Contains(clocks, n.Sel.Name)
		if clock || (limited && !slices.Contains(allowed, n.Sel.Name)) {
			return "uses " + from.Name + "." + n.Sel.Name
		}
	}
	return ""
}

type typeName struct{ dir, name string }

// machineTypes are the types declared in files that are named after a machine.
func machineTypes(sources []source) map[typeName]bool {
	types := map[typeName]bool{}
	for _, s := range sources {
		if s.test || !namedForMachine(s) {
			continue
		}
		for _, declaration := range s.ast.Decls {
			general, ok := declaration.(*ast.GenDecl)
			if !ok || general.Tok != token.TYPE {
				continue
			}
			for _, spec := range general.Specs {
				if spec, ok := spec.(*ast.TypeSpec); ok {
					types[typeName{s.dir, spec.Name.Name}] = true
				}
			}
		}
	}
	return types
}

// namedForMachine matches whole words of a file name, because the files of the command "shearpin
// machines" are about computers.
func namedForMachine(s source) bool {
	name := strings.TrimSuffix(path.Base(s.file), ".go")
	return slices.Contains(strings.Split(name, "_"), "machine") ||
		strings.Contains(name, "decision") || s.file == "rebalance/internal/nodes/gate.go"
}

// partOfMachine reports whether a file is named after a machine, or has a method of a
// machine's type.
func partOfMachine(s source, types map[typeName]bool) bool {
	return namedForMachine(s) || slices.ContainsFunc(s.ast.Decls, func(declaration ast.Decl) bool {
		method, ok := declaration.(*ast.FuncDecl)
		if !ok || method.Recv == nil {
			return false
		}
		receiver := method.Recv.List[0].Type
		if pointer, ok := receiver.(*ast.StarExpr); ok {
			receiver = pointer.X
		}
		name, ok := receiver.(*ast.Ident)
		return ok && types[typeName{s.dir, name.Name}]
	})
}

// A process that wants others to react first notifies them, and cleans up in a later message. Only
// mailboxes yield, to be fair.
func TestOnlyMailboxesYield(t *testing.T) {
	for _, s := range goFiles(t) {
		if s.test || s.dir == "actors" {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			if call, ok := n.(*ast.SelectorExpr); ok && call.Sel.Name == "Gosched" {
				assert.Failf(t, "a process yields", "%s", s.at(n))
			}
			return true
		})
	}
}
