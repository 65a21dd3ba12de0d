// Package demo runs all of Shearpin once, in this process or in several: it loads documents, keeps
// writing, adds and removes nodes, rebalances, injects a fault if asked to, and checks that
// everything went as it should and that no acknowledged write was lost.
//
// [Demo.Run] is the sequence. Expectations are checked afterwards on the recorded observations, in
// expect.go, without asking the cluster again. [Result] is what --json prints.
package demo
