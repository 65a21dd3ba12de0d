package serve

import (
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// roster is the leader's view of the managers: which ones are running, and which ones the
// configuration lists. The leader uses it to decide which running managers belong to the cluster.
type roster struct {
	// leader is what this manager, the leader, advertises about itself.
	leader etcd.Profile
	// listed holds the URLs of the managers that the configuration names.
	listed           []string
	waiting, retired []etcd.Standby
}

// classify sorts the other running managers into the cluster's standbys, and strays that don't
// belong to the cluster, such as a manager on a retired machine.
func (r roster) classify() (standbys []client.Manager, strays []client.StrayManager) {
	standbys = []client.Manager{}
	stray := func(s etcd.Standby, reason string) {
		strays = append(strays, client.StrayManager{Name: s.Name, ClaimedURL: s.URL, Reason: reason})
	}
	for _, s := range r.retired {
		stray(s, "its machine was retired")
	}
	for _, s := range r.waiting {
		isListed := slices.Contains(r.listed, s.URL)
		switch {
		case s.URL != "" && len(r.listed) > 0 && !isListed:
			stray(s, "it is not listed under managers in the leader's configuration, yet it could become the leader")
		default:
			if !isListed { // only name configured URLs, because the page sends its token there
				s.URL = ""
			}
			standbys = append(standbys, client.Manager{
				Name: s.Name, URL: s.URL, Unfit: s.Unfit,
				Differs: strings.Join(config.DifferingSettings(r.leader.Settings, s.Settings), ", "),
			})
		}
	}
	slices.SortFunc(standbys, func(a, b client.Manager) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(strays, func(a, b client.StrayManager) int { return strings.Compare(a.Name, b.Name) })
	return standbys, strays
}

// missingURLs returns the URLs of the configured managers that aren't running. It returns nil if it
// can't tell which managers those are.
func missingURLs(listed []string, now *client.Managers) (missing []string) {
	for _, url := range listed {
		if url != now.Leader.URL && !slices.ContainsFunc(now.Standbys, func(s client.Manager) bool { return s.URL == url }) {
			missing = append(missing, url)
		}
	}
	if len(missing) != now.Missing {
		return nil
	}
	return missing
}
