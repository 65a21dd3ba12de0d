// Package vbmap validates, compares and generates vbucket maps, which say which nodes have which
// copy of each vbucket. Generated maps are balanced and need few moves. The package is pure: no
// clock, no I/O, and no randomness except from the caller's seed.
//
// A [Chain] lists the copies of a vbucket: position 0 is the active, the others are replicas, and
// an empty name means no node. A [Map] has one chain per vbucket. A cluster manager generates a
// target from the current map, and moves the vbuckets that differ:
//
//	target, err := vbmap.Generate(vbmap.Params{
//		VBuckets: 1024,
//		Replicas: 1,
//		Nodes:    []vbmap.Node{{Name: "n0"}, {Name: "n1"}, {Name: "n2"}},
//		Current:  current, // nil for a new bucket
//	})
//	for _, change := range vbmap.Diff(current, target) {
//		// move change.VB from change.Old to change.New
//	}
//
// Despite the name "chain", replicas don't stream from each other. Every replica streams directly
// from the active: see [WantedStreams].
package vbmap
