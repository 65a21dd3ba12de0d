// Package processes runs a cluster on this machine the way operators do: each KV engine, agent and
// manager is a separate process of this program, which can be killed or frozen.
//
//	site, err := processes.New(processes.Options{Agents: true, Credentials: login})
//	defer site.Close()
//	node, err := site.StartNode(ctx, "n0")                                 // its engine, and its agent
//	manager, err := site.StartManager(ctx, "m0", processes.DefaultStore)   // knows all nodes so far
//	client := manager.Client()                                             // of its control API
//	manager.Kill()                                                         // kill -9
//	successor, err := site.StartManager(ctx, "m1", processes.DefaultStore) // on the same store
//
// Everything listens on loopback. No process outlives the one that started it.
package processes
