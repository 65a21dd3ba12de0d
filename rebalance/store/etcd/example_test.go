package etcd_test

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// Run this on several machines: one leads, and the others wait to take over. It needs an etcd, and
// an agent beside each node.
func Example() { //nolint:testableexamples // see above
	ctx := context.Background()
	s, err := etcd.Open(ctx, etcd.Options{Endpoints: []string{"http://127.0.0.1:2379"}, Prefix: "/shearpin/shop", Name: "m1"})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer s.Close()
	cluster, err := rebalance.Open(ctx, rebalance.Config{
		Store: s, Nodes: []rebalance.Node{{Name: "n0", Addr: "127.0.0.1:11210", Agent: "127.0.0.1:11299"}},
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close(ctx)
	<-cluster.Done() // another manager may lead by now, so the process has to end
	fmt.Println(cluster.Err())
}
