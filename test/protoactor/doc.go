// Package protoactor checks that Proto.Actor's own packages work under Shearpin's supervisors.
//
// It has one table of small programs. Each program runs twice, usually through a crash: once under
// Proto.Actor's own supervision, and once under a supervisor from package supervisor. The test
// compares what the program's callers see. A program whose runs differ must name the exception in
// docs/actors.md that explains the difference.
//
// The methods of actor.Context and the options of actor.Props are compared in the same way by the
// tests of package supervisor.
//
// It is a module of its own, so that programs that embed Shearpin don't get gRPC and OpenTracing.
// ".ci/run protoactor" runs it.
package protoactor
