package arch

import (
	"go/ast"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// All layers have the same structure: a pure machine decides, an actor acts. The deciding code
// takes an event and returns effects, so that it can be explored, simulated and fuzzed exactly as
// it is shipped. It uses no socket, file, clock, lock, logger or goroutine, and no randomness
// except from a given seed. That applies to:
//   - these packages;
//   - the files that are named after a machine or a decision, or whose comment says that they
//     decide;
//   - all methods of the types that machines and decisions declare;
//   - every function that any of those uses, in whichever file.
var purePackages = []string{
	"dcp/mcbp", "dcp/kvnode/internal/subdoc", "rebalance/vbmap", "rebalance/schedule",
	"rebalance/internal/move", "rebalance/internal/capacity", "rebalance/internal/insync", "rebalance/internal/backlog",
	"rebalance/internal/maxttl", "rebalance/internal/advice", "rebalance/internal/clocks", "rebalance/internal/problems",
}

// impure are packages that decisions must not use.
var impure = []string{
	"net", "os", "io/fs", "log", "sync", "syscall", "unsafe",
	module + "/supervisor", module + "/actors/task",
}

// only lists what a decision may use of packages that can do more. It may distinguish processes,
// exit reasons and errors, but not start, send or wait; and it may use random numbers from
// the caller's seed.
var only = map[string][]string{
	"actors": {
		"PID", "Ref", "Normal", "Shutdown", "ShutdownWith", "Killed", "NoProcess",
		"ErrIgnore", "AlreadyStartedError", "IsNormal", "PanicError",
	},
	"context": {"Canceled", "DeadlineExceeded"},
	"timing":  {"NextTick"},
	"net":     {"OpError"},
	"os":      {"SyscallError", "LinkError"},
	"fs":      {"PathError"},
	"rand":    {"New", "NewPCG", "NewChaCha8", "NewZipf", "Rand", "PCG", "ChaCha8", "Source", "Zipf"},
}

// clocks are the functions of package time that read the real time.
var clocks = []string{"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker"}

func TestStateMachinesHaveNoSideEffects(t *testing.T) {
	sources := slices.DeleteFunc(goFiles(t), func(s source) bool { return s.test })
	types, functions := machineTypes(sources), functionsOf(sources)
	assert.NotEmpty(t, types, "no file is named for a machine")
	seen := map[ast.Node]bool{}
	var check func(s source, code ast.Node, decision string)
	check = func(s source, code ast.Node, decision string) {
		if seen[code] {
			return
		}
		seen[code] = true
		for n := range ast.Preorder(code) {
			if what := act(s, n); what != "" {
				assert.Failf(t, "a decision acts", "%s %s, for %s", s.at(n), what, decision)
			}
			for _, f := range functions.calledAt(s, n) {
				check(f.source, f.decl, decision)
			}
		}
	}
	for _, s := range sources {
		if slices.Contains(purePackages, s.dir) || partOfMachine(s, types) || saysThatItDecides(s) {
			for _, declaration := range s.ast.Decls {
				check(s, declaration, s.file)
			}
		}
	}
}

var decides = regexp.MustCompile(`^This file (is the only place that )?decides`)

// notScheduling lists the code that says that it decides, but takes no part in protocol,
// scheduling, planning or repair: the command, the client's connections, and the SDKs' node list.
var notScheduling = []string{"rebalance/cmd", "rebalance/internal/route/lanes.go", "rebalance/internal/publish/listing.go"}

func saysThatItDecides(s source) bool {
	return !slices.ContainsFunc(notScheduling, func(p string) bool { return within(s.file, p) }) &&
		slices.ContainsFunc(s.ast.Comments, func(c *ast.CommentGroup) bool { return decides.MatchString(c.Text()) })
}

// function is a function or a method.
type function struct {
	source source
	decl   *ast.FuncDecl
}

// functionIndex lists functions by their package and name. A method's name begins with a dot.
type functionIndex map[typeName][]function

func functionsOf(sources []source) functionIndex {
	index := functionIndex{}
	for _, s := range sources {
		for _, declaration := range s.ast.Decls {
			if f, ok := declaration.(*ast.FuncDecl); ok {
				key := typeName{s.dir, f.Name.Name}
				if f.Recv != nil {
					key.name = "." + key.name
				}
				index[key] = append(index[key], function{s, f})
			}
		}
	}
	return index
}

// calledAt returns our functions that n calls, if it is a call. Without types, a method can only be
// recognised if it is unexported, and the only one of that name in its package.
func (index functionIndex) calledAt(s source, n ast.Node) []function {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return nil
	}
	switch callee := call.Fun.(type) {
	case *ast.Ident:
		return index[typeName{s.dir, callee.Name}]
	case *ast.SelectorExpr:
		if dir, isOurs := ours(packageOf(s, callee)); isOurs {
			return index[typeName{dir, callee.Sel.Name}]
		}
		if methods := index[typeName{s.dir, "." + callee.Sel.Name}]; len(methods) == 1 && !callee.Sel.IsExported() {
			return methods
		}
	}
	return nil
}

// packageOf returns the import path of the package that a selector begins with, or "".
func packageOf(s source, selector *ast.SelectorExpr) string {
	if from, ok := selector.X.(*ast.Ident); ok {
		for _, imported := range s.imports() {
			if path.Base(strings.TrimSuffix(imported, "/v2")) == from.Name {
				return imported
			}
		}
	}
	return ""
}

// act describes a side effect that a decision must not have, or returns "".
func act(s source, n ast.Node) string {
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
		isImpure := slices.ContainsFunc(impure, func(p string) bool { return within(packageOf(s, n), p) })
		if clock || ((limited || isImpure) && !slices.Contains(allowed, n.Sel.Name)) {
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
	return slices.Contains(strings.Split(name, "_"), "machine") || strings.Contains(name, "decision")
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
