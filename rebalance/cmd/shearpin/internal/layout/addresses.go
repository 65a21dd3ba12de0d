package layout

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// ParseAddresses parses NAME=ADDRESS,..., whose list may be empty.
func ParseAddresses(text string) (name string, addresses []string, err error) {
	name, list, found := strings.Cut(text, "=")
	if !found {
		return "", nil, errors.New("must be NAME=ADDRESS, or several comma-separated addresses")
	}
	if list == "" {
		return name, nil, nil
	}
	for address := range strings.SplitSeq(list, ",") {
		_, err := ParseHost(name + "=" + address)
		if err == nil {
			err = checkAddress(address)
		}
		if err != nil {
			return "", nil, err
		}
		addresses = append(addresses, address)
	}
	return name, addresses, nil
}

// SetAddresses replaces the other addresses of some hosts, by their names. Call it after the hosts have been changed, even with none. It reports
// whether a host that had certificates before needs new ones.
func (c *Cluster) SetAddresses(others map[string][]string) (renew bool, err error) {
	for _, name := range slices.Sorted(maps.Keys(others)) {
		if !slices.Contains(names(c.Hosts), name) {
			return false, fmt.Errorf("there is no host %q for the addresses: the hosts are %s", name, strings.Join(names(c.Hosts), ", "))
		}
		renew = renew || !slices.Contains(c.added, name) && !slices.Equal(c.Addresses[name], others[name])
		c.setAddresses(name, others[name])
	}
	// Hosts may share other addresses, such as that of a gateway. But with a certificate for another host's own address, one could pose as that host.
	for _, h := range c.Hosts {
		for _, other := range c.Hosts {
			if other != h && slices.ContainsFunc(c.Addresses[h.Name], func(a string) bool { return canonical(a) == canonical(other.Address) }) {
				return false, fmt.Errorf("%s is the address of %s, so it cannot also be one of %s", other.Address, other.Name, h.Name)
			}
		}
	}
	return renew, nil
}

func (c *Cluster) setAddresses(name string, others []string) {
	if len(others) == 0 {
		delete(c.Addresses, name)
		return
	}
	if c.Addresses == nil {
		c.Addresses = map[string][]string{}
	}
	c.Format, c.Addresses[name] = format, others // an earlier release would issue certificates without them
}

// addresses returns all addresses that a host's certificates are for, its own first.
func (c *Cluster) addresses(h Host) []string {
	return append([]string{h.Address}, c.Addresses[h.Name]...)
}
