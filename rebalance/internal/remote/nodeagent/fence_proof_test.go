package nodeagent

import (
	"context"
	"net"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
)

func TestANameThatDoesNotExistShowsNoCut(t *testing.T) {
	for failure, want := range map[error]bool{
		&net.DNSError{Name: "db2", IsNotFound: true}: false,
		syscall.EHOSTUNREACH:                         true,
	} {
		link := engineLink{endpoint: &kv.Endpoint{Addr: "db2:11210", Dial: func(context.Context, string, string) (net.Conn, error) {
			return nil, &net.OpError{Op: "dial", Err: failure}
		}}}
		_, isGone := link.newerMaps(t.Context(), []string{"orders"}, nil)
		assert.Equal(t, want, isGone, failure)
	}
}
