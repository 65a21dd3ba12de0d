// Package client commands a running manager, shearpin serve, over its control API. The commands of shearpin use it too.
//
// Connect through the manager's socket, or over TCP with a token. Of several managers, [NewLeaderClient] finds the one that leads:
//
//	api := client.NewTLSClient("m1:8092", token, &tls.Config{RootCAs: authority})
//	defer api.Close()
//	started, err := api.WithReason("n3 is new").Rebalance(ctx, client.RebalanceRequest{})
//
// Every method returns a *[Problem] if the manager refuses or fails, and an *[UnreachableError] if it is down or hangs. After the latter,
// a change may have been made or not: operations go on when their client is gone. No method waits for ever, even without a deadline.
//
// openapi.json in this folder describes the same API for other languages.
package client
