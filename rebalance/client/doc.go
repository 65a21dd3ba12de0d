// Package client controls a running manager (shearpin serve) through its control API. The shearpin
// command uses it too.
//
// Connect through the manager's socket, or over TCP with a token. If there are several managers,
// [NewLeaderClient] finds the leader:
//
//	api := client.NewTLSClient("m1:8092", token, &tls.Config{RootCAs: authority})
//	defer api.Close()
//	started, err := api.WithReason("n3 is new").Rebalance(ctx, client.RebalanceRequest{})
//
// Every method returns a *[Problem] if the manager refuses or fails, and an *[UnreachableError] if
// the manager is down or hangs. After an UnreachableError, or a Problem with [CodeClosing], the
// change may or may not have been made, because operations continue after their client disconnects.
// No method blocks forever, even without a deadline.
//
// openapi.json in this folder describes the same API for other languages.
package client
