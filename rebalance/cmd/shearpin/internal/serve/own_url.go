package serve

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

// ownURL returns this manager's entry in the configured list of managers; the web pages of other
// managers link to that URL. An entry matches if its port is that of the control API, and its host
// is an address of this machine or the host of management.advertise. If no entry matches, ownURL
// logs why and returns "".
func ownURL(ctx context.Context, c *config.Config, interfaces func() ([]net.Addr, error), log *slog.Logger) string {
	if len(c.Managers) == 0 {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	host, port, _ := net.SplitHostPort(c.Control.Listen)
	advertised, _, _ := net.SplitHostPort(c.Management.Advertise)
	why := []error{
		fmt.Errorf("no entry of managers has the port of control.listen (%q), "+
			"and an address of this machine or the host of management.advertise", port),
	}
	own, err := interfaces()
	if err != nil {
		why = append(why, fmt.Errorf("listing this machine's addresses: %w", err))
	}
	isOwn := func(ip net.IP) bool {
		if bound := net.ParseIP(host); bound != nil && !bound.IsUnspecified() {
			return ip.Equal(bound)
		}
		return ip.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool { n, ok := a.(*net.IPNet); return ok && n.IP.Equal(ip) })
	}
	behindNAT := "" // only the second choice, because several managers may advertise the same host
	for _, entry := range c.Managers {
		at, err := url.Parse(entry)
		if err != nil || at.Port() != port {
			continue
		}
		ips, err := net.DefaultResolver.LookupIP(ctx, "ip", at.Hostname())
		switch {
		case slices.ContainsFunc(ips, isOwn):
			return entry
		case strings.EqualFold(at.Hostname(), advertised):
			behindNAT = entry
		case err != nil:
			why = append(why, err)
		}
	}
	if behindNAT == "" {
		log.Warn("own_url_unknown", "effect", "the pages of other managers cannot link to this one", "err", errors.Join(why...))
	}
	return behindNAT
}
