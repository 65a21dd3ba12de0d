// This program is built together with a client that is generated from openapi.json. Its arguments
// are the manager's URL, the token, and the address of a new node.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
)

func main() {
	api, err := NewClient(os.Args[1], WithRequestEditorFn(func(_ context.Context, r *http.Request) error {
		r.Header.Set("Authorization", "Bearer "+os.Args[2])
		return nil
	}))
	if err != nil {
		log.Fatal(err)
	}
	show := func(operation string) func(*http.Response, error) {
		return func(answer *http.Response, err error) {
			if err != nil {
				log.Fatal(err)
			}
			defer answer.Body.Close()
			fmt.Println(operation, answer.StatusCode)
		}
	}
	ctx := context.Background()
	show("status")(api.Status(ctx))
	show("addNode")(api.AddNode(ctx, nil, Node{Name: new("n3"), Addr: &os.Args[3]}))
	show("setThrottle")(api.SetThrottle(ctx, nil, Throttle{BytesPerSecond: new(int64(1000))}))
	show("rebalance")(api.Rebalance(ctx, nil, RebalanceRequest{}))
	show("pause")(api.Pause(ctx, "current", nil))
	show("resume")(api.Resume(ctx, "current", nil))
	show("stop")(api.Stop(ctx, "current", nil))
	show("cancelRetry")(api.CancelRetry(ctx, nil))
	show("janitor")(api.Janitor(ctx, nil))
	show("reload")(api.Reload(ctx, nil))
	show("endMaintenance")(api.EndMaintenance(ctx, nil))
}
