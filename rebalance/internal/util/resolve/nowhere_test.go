package resolve

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestAnUnresolvableNameNeedsNoNameServer(t *testing.T) {
	d := New(
		func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("dialled") },
		func(context.Context, string) ([]string, error) { return nil, errors.New("the name server is dead") },
	)
	addr := "n0" + Nowhere + ":11210"
	_, err := d.Dial(t.Context(), "tcp", addr)
	assert.ErrorAs(t, err, new(*net.DNSError))
	assert.NoError(t, d.Unresolved(addr))
}
