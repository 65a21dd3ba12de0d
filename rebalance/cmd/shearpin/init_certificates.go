package main

import (
	"errors"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

func (c *initCommand) parseAddresses() error {
	c.addresses = map[string][]string{}
	for _, text := range c.Addresses {
		name, addresses, err := layout.ParseAddresses(text)
		if err != nil {
			return &demo.FlagError{Flag: "--addresses", Value: printable.Text(text), Why: err.Error()}
		}
		c.addresses[name] = append(c.addresses[name], addresses...)
		// Even if the folder has these addresses, the machine may not have its certificates yet.
		c.Renew = c.Renew || !slices.ContainsFunc(c.hosts, func(h layout.Host) bool { return h.Name == name })
	}
	return nil
}

// certify decides which certificates are issued, and refuses to issue any that the machines couldn't use. changes means that machines are replaced.
func (c *initCommand) certify(cluster *layout.Cluster, changes bool) error {
	renew, err := cluster.SetAddresses(c.addresses)
	if err != nil {
		return err
	}
	if renew && changes {
		return errors.New("--addresses cannot change an existing machine while machines are being replaced")
	}
	c.Renew = c.Renew || renew
	return cluster.CheckReplacement(c.Folder, c.Renew)
}
