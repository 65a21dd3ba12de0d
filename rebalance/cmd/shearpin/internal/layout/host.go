package layout

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

// Host is a machine with a KV node.
type Host struct {
	Name string `json:"name"`
	// Address is a host name or an IP address, under which clients and all other machines reach it.
	Address string `json:"address"`
	Group   string `json:"group,omitempty"`
}

var (
	hostCharacters = lazyRegexp(`^[A-Za-z0-9][A-Za-z0-9.-]{0,252}$`)
	hostLabel      = lazyRegexp(`^[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?$`)
	// numericLabel matches a decimal or hexadecimal number. If the last dot-separated part of a
	// host name is such a number, as in 10.1 or 0x0a000001, ssh takes the name for an IPv4 address.
	numericLabel = lazyRegexp(`^(\d+|0[xX][0-9A-Fa-f]*)$`)
	word         = lazyRegexp(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)
)

// IsHost reports whether a text looks like a host name or an IP address.
func IsHost(text string) bool {
	ip, err := netip.ParseAddr(text)
	return (err == nil && ip.Zone() == "") || hostCharacters().MatchString(text)
}

// pasted gives names to the invisible characters that are often included by accident when text is
// copied and pasted.
var pasted = map[rune]string{
	'\r': "a carriage return", '\uFEFF': "a byte order mark", '\u00A0': "a no-break space", '\u200B': "a zero-width space", ' ': "a space",
}

// ParseHost parses NAME=ADDRESS[,GROUP]. It restricts the characters, because names become folder
// names, and all parts appear in shell commands.
func ParseHost(text string) (Host, error) {
	for _, r := range text {
		if name, known := pasted[r]; known {
			return Host{}, fmt.Errorf("contains %s (%U)", name, r)
		} else if !unicode.IsPrint(r) {
			return Host{}, fmt.Errorf("contains the invisible character %U", r)
		}
	}
	name, rest, _ := strings.Cut(text, "=")
	address, group, _ := strings.Cut(rest, ",")
	switch {
	case !IsHost(address):
		return Host{}, errors.New("must be NAME=ADDRESS or NAME=ADDRESS,GROUP, with a host name or IP address and no port")
	case !word().MatchString(name), group != "" && !word().MatchString(group):
		return Host{}, errors.New("names and groups may only have letters, digits, dots, hyphens and underscores")
	}
	return Host{name, address, group}, nil
}

// checkAddress rejects an address at which no machine could be reached, such as a multicast address
// or a malformed host name. It isn't applied when cluster.json is read, so an existing cluster with
// such an address can still be managed.
func checkAddress(address string) error {
	if ip, err := netip.ParseAddr(address); err == nil {
		if ip = ip.Unmap(); !ip.IsGlobalUnicast() && !ip.IsLoopback() && !(ip.Is4() && ip.IsLinkLocalUnicast()) {
			return errors.New("no machine can be reached at this address")
		}
		return nil
	}
	labels := strings.Split(strings.TrimSuffix(address, "."), ".")
	if numericLabel().MatchString(labels[len(labels)-1]) {
		return errors.New("an IPv4 address has four numbers from 0 to 255, without leading zeros")
	}
	for _, label := range labels {
		if !hostLabel().MatchString(label) {
			return errors.New("each part of a host name has 1 to 63 characters, and neither begins nor ends with a hyphen")
		}
	}
	return nil
}

// checkSuspectSettings returns an error if a new host's name, address or server group is almost
// certainly a mistake: see [config.SuspectSetting].
func checkSuspectSettings(h Host, known []Host) error {
	var nodes []rebalance.Node
	for _, one := range append([]Host{h}, known...) {
		nodes = append(nodes, rebalance.Node{Name: one.Name, Addr: Host{Address: canonical(one.Address)}.At(EnginePort), Group: one.Group})
	}
	switch suspects := config.SuspectSettings(nodes[0], nodes[1:]); {
	case len(suspects) == 0:
		return nil
	case suspects[0].Key == "group":
		return errors.New(suspects[0].Why + "; name a machine's other addresses with --addresses")
	default:
		return errors.New(suspects[0].Why)
	}
}

// canonical returns the same text for all spellings of an address.
func canonical(address string) string {
	if ip, err := netip.ParseAddr(address); err == nil {
		return ip.Unmap().String()
	}
	return strings.ToLower(strings.TrimSuffix(address, "."))
}

// lazyRegexp compiles a pattern on first use. Counted repeats are expensive to compile, and every
// command would pay for that when it starts.
func lazyRegexp(pattern string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })
}

// ParseAddresses parses NAME=ADDRESS,... into a name and a list of addresses, which may be empty.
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

// SetAddresses sets the additional addresses that hosts' certificates must cover. The map is keyed
// by host name, and hosts that aren't in it keep their addresses. SetAddresses reports whether an
// existing host now needs new certificates.
//
// It also returns an error if one host's additional address is another host's main address. Adding
// a host can cause that too, so call SetAddresses whenever the hosts change, even with an empty
// map.
func (c *Cluster) SetAddresses(others map[string][]string) (renew bool, err error) {
	for _, name := range slices.Sorted(maps.Keys(others)) {
		if !slices.Contains(Names(c.Hosts), name) {
			return false, fmt.Errorf("there is no host %q for the addresses: the hosts are %s", name, strings.Join(Names(c.Hosts), ", "))
		}
		renew = renew || (!slices.Contains(c.Request.Added, name) && !slices.Equal(c.Addresses[name], others[name]))
		c.setAddresses(name, others[name])
	}
	// Several hosts may share an additional address, such as a gateway's. But host A must not list
	// the main address of host B. A's certificate would cover that address, which would let A
	// impersonate B.
	for _, h := range c.Hosts {
		for _, other := range c.Hosts {
			if other != h &&
				slices.ContainsFunc(c.Addresses[h.Name], func(a string) bool { return canonical(a) == canonical(other.Address) }) {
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
	c.Format, c.Addresses[name] = format, others // the first format has no further addresses
}

// AllAddresses returns all addresses that the certificates of h cover, starting with
// its main address.
func (c *Cluster) AllAddresses(h Host) []string {
	return append([]string{h.Address}, c.Addresses[h.Name]...)
}

// Names returns the names of hosts.
func Names(hosts []Host) []string { return Texts(hosts, func(h Host) string { return h.Name }) }

// AddressesOf returns the main addresses of hosts.
func AddressesOf(hosts []Host) []string {
	return Texts(hosts, func(h Host) string { return h.Address })
}

// Texts returns the text of each item.
func Texts[T any](items []T, text func(T) string) (all []string) {
	for _, item := range items {
		all = append(all, text(item))
	}
	return all
}

// The ports of a machine. EnginePort and ManagementPort are the TLS ports that SDKs expect.
const (
	SystemPort     = 11206
	EnginePort     = 11207
	AgentPort      = 11220
	ControlPort    = 8092
	MetricsPort    = 8093 // of the agent
	PeerPort       = 2380
	ManagementPort = 18091
)

// At returns the address of one of the host's ports.
func (h Host) At(port int) string { return net.JoinHostPort(h.Address, strconv.Itoa(port)) }
