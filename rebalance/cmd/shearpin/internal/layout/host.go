package layout

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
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
	hostCharacters = lazily(`^[A-Za-z0-9][A-Za-z0-9.-]{0,252}$`)
	hostLabel      = lazily(`^[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?$`)
	// numericLabel matches the last label of names that ssh would read as an IPv4 address, such as 10.1 or 0x0a000001.
	numericLabel = lazily(`^(\d+|0[xX][0-9A-Fa-f]*)$`)
	word         = lazily(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)
)

// IsHost reports whether a text looks like a host name or an IP address.
func IsHost(text string) bool {
	ip, err := netip.ParseAddr(text)
	return err == nil && ip.Zone() == "" || hostCharacters().MatchString(text)
}

// pasted names the invisible characters that come along with copied text.
var pasted = map[rune]string{'\r': "a carriage return", '\uFEFF': "a byte order mark", '\u00A0': "a no-break space", '\u200B': "a zero-width space", ' ': "a space"}

// ParseHost parses NAME=ADDRESS[,GROUP]. It restricts the characters, because names become folder names, and all parts appear in shell commands.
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

// checkAddress rejects an address that no machine can have. It is only applied to new hosts, so that existing folders still open.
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

// checkSlips rejects a new host that has a [config.Slip].
func checkSlips(h Host, known []Host) error {
	var nodes []rebalance.Node
	for _, one := range append([]Host{h}, known...) {
		nodes = append(nodes, rebalance.Node{Name: one.Name, Addr: Host{Address: canonical(one.Address)}.at(enginePort), Group: one.Group})
	}
	switch slips := config.Slips(nodes[0], nodes[1:]); {
	case len(slips) == 0:
		return nil
	case slips[0].Key == "group":
		return errors.New(slips[0].Why + "; name a machine's other addresses with --addresses")
	default:
		return errors.New(slips[0].Why)
	}
}

// canonical returns the same text for all spellings of an address.
func canonical(address string) string {
	if ip, err := netip.ParseAddr(address); err == nil {
		return ip.Unmap().String()
	}
	return strings.ToLower(strings.TrimSuffix(address, "."))
}

// lazily compiles a pattern on first use. Counted repeats are expensive to compile, and every command would pay for that when it starts.
func lazily(pattern string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })
}
