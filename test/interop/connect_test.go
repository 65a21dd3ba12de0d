package interop

import "github.com/couchbase/gocb/v2"

// connectCluster is gocb.Connect, but makes the SDK ask for its first map only after Connect has
// returned. gocbcore's CreateAgentGroup dials before it subscribes to maps. If the node answers in
// between, Cluster.WaitUntilReady waits for the next map, which an idle cluster never sends.
func connectCluster(address string, opts gocb.ClusterOptions) (*gocb.Cluster, error) {
	connected := make(chan struct{})
	defer close(connected)
	opts.Authenticator = heldLogin{gocb.PasswordAuthenticator{Username: opts.Username, Password: opts.Password}, connected}
	return gocb.Connect(address, opts)
}

// heldLogin holds back its credentials until released is closed.
type heldLogin struct {
	gocb.PasswordAuthenticator
	released <-chan struct{}
}

func (l heldLogin) Credentials(request gocb.AuthCredsRequest) ([]gocb.UserPassPair, error) {
	<-l.released
	return l.PasswordAuthenticator.Credentials(request)
}
