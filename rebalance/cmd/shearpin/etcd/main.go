// Command etcd runs one member of an etcd cluster, for trials, the demo and the experiments in this
// folder. It is a module of its own, so that nothing else needs etcd's server, and it is built with
// nothing but Go:
//
//	cd rebalance/cmd/shearpin/etcd
//	go build -o /tmp/etcd .
//	/tmp/etcd --listen-client-urls http://127.0.0.1:2379 --data-dir /tmp/etcd.data
//
// Once it is ready, it prints the URL for clients. Put that URL in each manager's configuration:
//
//	etcd: {endpoints: ["http://127.0.0.1:2379"], prefix: /shearpin/trial}
//
// It accepts a few of etcd's own flags. Unlike etcd, it lets the operating system choose any port
// that is not given. To run three members, give each its own --name and addresses, and give all of
// them the same list of members:
//
//	--initial-cluster e0=http://127.0.0.1:2380,e1=http://127.0.0.1:2381,e2=http://127.0.0.1:2382
//
// It ends on SIGTERM and Ctrl-C. There are neither certificates nor users: in production, install
// the package shearpin-etcd, which packaging/debian/build-etcd builds from the version of etcd that
// this module requires.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/signal"
	"syscall"

	"go.etcd.io/etcd/server/v3/embed"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout)
	stop()
	switch {
	case errors.Is(err, flag.ErrHelp):
	case err != nil:
		fmt.Fprintln(os.Stderr, "etcd:", err)
		os.Exit(1)
	}
}

// run runs a member until ctx ends.
func run(ctx context.Context, args []string, out io.Writer) error {
	config, err := parse(args)
	if err != nil {
		return err
	}
	member, err := embed.StartEtcd(config)
	if err != nil {
		return err
	}
	defer member.Close()
	select {
	case <-member.Server.ReadyNotify():
		fmt.Fprintf(out, "http://%v\n", member.Clients[0].Addr())
	case err := <-member.Err():
		return err
	case <-ctx.Done():
		return nil
	}
	select {
	case err := <-member.Err():
		return err
	case <-member.Server.StopNotify():
		return errors.New("the member has stopped")
	case <-ctx.Done():
		return nil
	}
}

func parse(args []string) (*embed.Config, error) {
	config := embed.NewConfig()
	config.InitialCluster = ""
	flags := flag.NewFlagSet("etcd", flag.ContinueOnError)
	address := func(name, usage string, fields ...*[]url.URL) {
		set := func(text string) error {
			u, err := url.Parse(text)
			for _, field := range fields {
				*field = []url.URL{*cmp.Or(u, new(url.URL))}
			}
			return err
		}
		_ = set("http://127.0.0.1:0") // it is valid
		flags.Func(name, usage, set)
	}
	flags.StringVar(&config.Name, "name", "e0", "name of this member")
	flags.StringVar(&config.Dir, "data-dir", "etcd.data", "folder for its data")
	address("listen-client-urls", "URL for clients", &config.ListenClientUrls, &config.AdvertiseClientUrls)
	address("advertise-client-urls", "URL to advertise to clients, if different", &config.AdvertiseClientUrls)
	address("listen-peer-urls", "URL for the other members", &config.ListenPeerUrls, &config.AdvertisePeerUrls)
	address("initial-advertise-peer-urls", "URL to advertise to other members, if different", &config.AdvertisePeerUrls)
	flags.StringVar(&config.InitialCluster, "initial-cluster", "", "all members with their URLs, if this is not the only one")
	flags.Int64Var(&config.QuotaBackendBytes, "quota-backend-bytes", 0, "size at which the member is full; 0 is 2 GiB")
	if err := flags.Parse(args); err != nil {
		return nil, err
	}
	if flags.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if config.InitialCluster == "" {
		config.InitialCluster = config.InitialClusterFromName(config.Name)
	}
	config.EnableGRPCGateway = false
	config.AutoCompactionRetention = "10m"
	// Silence the server's log, which would otherwise have an error for each socket that the server
	// closes. Fatal errors aren't lost, because this program prints them itself.
	config.LogLevel, config.LogOutputs = "panic", []string{embed.StdErrLogOutput}
	return config, nil
}
