package supervisor_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"

	"github.com/shearpin/shearpin/supervisor"
)

// A port that is taken fails the start, so the child that needs the port is never started.
func ExampleService() {
	ctx := context.Background()
	taken, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	defer taken.Close()
	addr := taken.Addr().String()
	serve := func(ctx context.Context, _ net.Listener) error {
		<-ctx.Done()
		return nil
	}

	web := supervisor.Service("web", func(ctx context.Context, ready func()) error {
		listener, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
		if err != nil {
			return err
		}
		defer listener.Close()
		ready()
		return serve(ctx, listener)
	})
	announcer := supervisor.Func("announcer", func(ctx context.Context) error {
		fmt.Println("listening")
		<-ctx.Done()
		return nil
	})
	err = supervisor.Run(ctx, supervisor.Spec{Log: slog.New(slog.DiscardHandler), Children: []supervisor.ChildSpec{web, announcer}})
	if failed, ok := errors.AsType[*supervisor.StartError](err); ok {
		fmt.Println("failed to start:", failed.ID)
	}
	// Output: failed to start: web
}
