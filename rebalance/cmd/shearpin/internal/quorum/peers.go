package quorum

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"net/http"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
)

// maxMemberList bounds a peer's answer, in bytes.
const maxMemberList = 1 << 20

// peerMember is a member as etcd lists it for its peers. It has client URLs once it has
// been started.
type peerMember struct {
	PeerURLs   []string `json:"peerURLs"`
	ClientURLs []string `json:"clientURLs"`
}

// HasRun reports whether the etcd member with the given URL has ever run, according to any of the
// given peers. If no peer responds, as in a cluster that has yet to start, the result is false.
//
// It asks through etcd's peer port, as a starting member does, because that works without a quorum.
func HasRun(ctx context.Context, encryption *tls.Config, peers []string, url string) bool {
	resolve.System.Await(ctx, peers...)
	client := &http.Client{Transport: &http.Transport{
		DialContext: resolve.System.Dial, TLSClientConfig: encryption, DisableKeepAlives: true,
	}, Timeout: callTimeout}
	return slices.ContainsFunc(peers, func(peer string) bool {
		members, err := askPeer(ctx, client, peer)
		return err == nil &&
			slices.ContainsFunc(members, func(m peerMember) bool { return slices.Contains(m.PeerURLs, url) && len(m.ClientURLs) > 0 })
	})
}

func askPeer(ctx context.Context, client *http.Client, peer string) (members []peerMember, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, peer+"/members", http.NoBody)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	err = json.NewDecoder(io.LimitReader(response.Body, maxMemberList)).Decode(&members)
	return members, err
}
