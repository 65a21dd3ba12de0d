// Package remote tests that another operating system process can watch Shearpin's processes through
// Proto.Actor's package remote. It is a module of its own, so that programs that embed Shearpin
// don't get gRPC.
package remote
