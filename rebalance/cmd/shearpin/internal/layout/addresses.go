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

// SetAddresses replaces the additional addresses of the named hosts. Call it after changing the hosts, even if others is empty. It reports whether
// an existing host needs new certificates.
func (c *Cluster) SetAddresses(others map[string][]string) (renew bool, err error) {
	for _, name := range slices.Sorted(maps.Keys(others)) {
		if !slices.Contains(names(c.Hosts), name) {
			return false, fmt.Errorf("there is no host %q for the addresses: the hosts are %s", name, strings.Join(names(c.Hosts), ", "))
		}
		renew = renew || !slices.Contains(c.added, name) && !slices.Equal(c.Addresses[name], others[name])
		c.setAddresses(name, others[name])
	}
	// Hosts may share additional addresses, such as a gateway's. But a certificate for another host's main address would allow impersonating it.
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
