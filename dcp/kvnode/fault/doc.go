// Package fault injects faults into embedded KV nodes.
//
// # Scripts
//
// Most tests want a [Script]: rules that say what happens to which frames of which connections, and
// how often. Give it to every node, and change it while they run:
//
//	script := fault.NewScript(1)
//	n0, err := kvnode.Start(kvnode.Options{Name: "n0", Faults: script})
//	n1, err := kvnode.Start(kvnode.Options{Name: "n1", Faults: script})
//	…
//	ends, err := script.Add(fault.Rule{
//		Match: fault.Match{Node: "n0", Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation}, VBuckets: []uint16{7}},
//		After: 100, Times: 1,
//		Do:    fault.EndStream{Reason: mcbp.EndStateChanged},
//	})
//	…
//	err = ends.Wait(ctx, 1) // it has happened
//
// Tests need no sleeps: [Fault.Wait] returns when the fault has happened, [Script.Strikes] lists
// what happened where, in order, and [Fault.Remove] releases anything that a rule is blocking. The
// same seed gives the same random choices.
//
// The actions:
//
//	on a frame          Delay, Drop, Duplicate, Hold until another frame has passed, Opaque, StaleOpaque
//	on a request        Answer with a status, NoAnswer
//	on a frame's bytes  Trickle, Garbage, Damage, Truncate, HugeLength
//	on a connection     Close with FIN, RST or one half, StopReading, Cut
//	on a replication    EndStream before or after any frame, RefuseRollback
//	on a whole node     Pause, SlowDisk, FullDisk, Seqnos that are wrong
//
// Rules see the frames on the wire, of ordinary and DCP connections alike. A rule costs one table
// lookup per frame, and only on the connections that it matches. Once it has reached its Times
// limit, it costs nothing.
//
// # Plans
//
// A [Plan] is one of eight ways in which real engines get out of step while a replication is being
// set up. Most of them need both ends:
//
//	plan := fault.New(fault.Options{Kind: fault.EarlyStreamEnd, VB: fault.AnyVBucket})
//	n0, err := kvnode.Start(kvnode.Options{Name: "n0", Hooks: plan.For("n0")})
//	n1, err := kvnode.Start(kvnode.Options{Name: "n1", Hooks: plan.For("n1")})
//	…
//	plan.Arm()
//	<-plan.Happened()
//	record, _ := plan.Record()
//
// A plan fires once, on the first matching stream after Arm. A node can have both a
// plan and a script.
package fault
