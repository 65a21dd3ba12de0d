// Package mistakes makes deliberate mistakes in the shipped code, and checks that the searches of
// other packages find them. It has only tests.
//
// go test checks that each mistake still fits the source. Each one that is made has to be compiled,
// so a flag says how many to make:
//
//	go test ./test/mistakes -v -mistakes 99
package mistakes
