package processes

import (
	"context"
	"fmt"
	"strings"

	"golang.org/x/sync/errgroup"
)

// Member is a member of the etcd that the managers share.
type Member struct {
	*Process

	// Client is the member's client URL.
	Client string
	// Args are the member's command-line arguments, which are reused when it is restarted.
	Args    []string
	program string
}

// InEtcd can be passed to [Cluster.StartManager] in place of a file name. The manager then keeps
// its store in the cluster's etcd, which all such managers share.
const InEtcd = ""

// StartEtcd starts an etcd with the given number of members. program is the command in
// rebalance/cmd/shearpin/etcd, or etcd itself.
func (c *Cluster) StartEtcd(ctx context.Context, program string, members int) error {
	var cluster []string
	for i := range members {
		name := fmt.Sprintf("etcd%d", i)
		client, err := FreeAddress(ctx)
		if err != nil {
			return err
		}
		peer, err := FreeAddress(ctx)
		if err != nil {
			return err
		}
		clients, peers := "http://"+client, "http://"+peer
		cluster = append(cluster, name+"="+peers)
		c.etcd = append(c.etcd, &Member{Client: clients, program: program, Args: []string{
			"--name", name, "--data-dir", name, "--listen-client-urls", clients, "--advertise-client-urls", clients,
			"--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers,
		}})
	}
	for _, m := range c.etcd {
		m.Args = append(m.Args, append([]string{"--initial-cluster", strings.Join(cluster, ",")}, c.opts.Etcd...)...)
	}
	return c.StartMembers(ctx, c.etcd...)
}

// StartMembers starts etcd members with whatever data they have, and waits until they are ready. It
// starts them concurrently, because a member only becomes ready once a quorum is running.
func (c *Cluster) StartMembers(ctx context.Context, members ...*Member) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, m := range members {
		group.Go(func() (err error) {
			m.Process, err = c.start(ctx, m.Args[1], m.program, m.Args...)
			return err
		})
	}
	return group.Wait()
}

// Members returns the members of etcd.
func (c *Cluster) Members() []*Member { return c.etcd }
