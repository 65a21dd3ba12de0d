package config

import (
	"log/slog"
	"net"

	"github.com/shearpin/shearpin/rebalance/internal/remote/nodeagent"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

// These checks call the code that a manager or an agent runs at its start, so that --check can't accept what the start refuses. They come last, and
// only if nothing else is wrong, because the other checks can name the line of a mistake.

func (k *checker) managerStart() {
	if k.c.mistaken || len(k.errors) > 0 {
		return
	}
	options, err := k.c.Cluster(slog.New(slog.DiscardHandler))
	if err == nil {
		options, err = settings.Check(options)
	}
	if err != nil {
		k.wrongf("", "%v", err)
	} else if m := options.Management; m.Listen != "" && !m.Disabled {
		if _, err := settings.ManagementTLS(&options); err != nil {
			k.wrongf("management.certificate", "is missing: %v", err)
		}
	}
}

func (a *Agent) checkStart(k *checker) {
	if a.mistaken || len(k.errors) > 0 {
		return
	}
	options, err := a.Config(slog.New(slog.DiscardHandler))
	if err == nil {
		_, err = settings.CheckAgent(options)
	}
	if err != nil {
		k.wrongf("", "%v", err)
	}
	if err := nodeagent.CheckState(a.Resolve(a.State), a.Node); err != nil {
		k.wrongf("state", "%v", err)
	}
}

// listener is a listening address in the configuration.
type listener struct {
	field, host string
	port        int
}

// address checks an address to listen on, also against those that were checked before.
func (k *checker) address(field, addr string) bool {
	host, service, err := net.SplitHostPort(addr)
	port, portErr := net.LookupPort("tcp", service) //nolint:noctx // as net.Listen reads it, without the network
	switch {
	case addr == "":
		k.wrongf(field, "is missing")
	case err != nil:
		k.wrongf(field, "%q must be host:port", addr)
	case portErr != nil:
		k.wrongf(field, "%q: the port must be a number from 0 to 65535", addr)
	default:
		for _, other := range k.listeners {
			if port != 0 && port == other.port && (host == other.host || everywhere(host) || everywhere(other.host)) {
				k.wrongf(field, "%d is also the port of %s", port, other.field)
			}
		}
		k.listeners = append(k.listeners, listener{field, host, port})
		return true
	}
	return false
}

// everywhere reports whether a listener on this host takes its port on all interfaces.
func everywhere(host string) bool { return host == "" || net.ParseIP(host).IsUnspecified() }
