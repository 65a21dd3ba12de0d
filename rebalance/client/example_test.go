package client_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/client"
)

// Empty a node, and wait until that is done.
func ExampleClient_Rebalance() { //nolint:testableexamples // it needs a manager; the commands and the module test/web run the same calls
	ctx := context.Background()
	api := client.NewSocketClient("/run/shearpin/shearpin.sock")
	defer api.Close()

	started, err := api.WithReason("its disk is failing").Rebalance(ctx, client.RebalanceRequest{Remove: []string{"n2"}})
	if refused, ok := errors.AsType[*client.Problem](err); ok && refused.Code == client.CodeRunning {
		fmt.Println("another rebalance is running")
		return
	} else if err != nil {
		fmt.Println(err)
		return
	}
	for update, err := range api.Follow(ctx, started.ID) {
		switch {
		case err != nil:
			fmt.Println("the outcome is unknown:", err)
		case update.Problem != nil:
			fmt.Println("the outcome is unknown:", update.Problem)
		case update.Report != nil:
			fmt.Println(update.Report.Message)
		default:
			fmt.Printf("%.0f %%\n", 100*update.Progress.Fraction)
		}
	}
}
