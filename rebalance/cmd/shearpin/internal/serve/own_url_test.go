package serve

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

func TestManagerDeterminesItsURLOrReportsWhyItCannot(t *testing.T) {
	const first, second = "https://192.0.2.1:8092", "https://192.0.2.2:8092"
	for _, c := range []struct {
		name, listen, advertise, own string
		err                          error
		want, logged                 string
	}{
		{name: "own address", listen: ":8092", own: "192.0.2.2", want: second},
		{name: "behind NAT", listen: ":8092", advertise: "192.0.2.2:8091", own: "192.0.2.9", want: second},
		{name: "own address first", listen: ":8092", advertise: "192.0.2.1:8091", own: "192.0.2.2", want: second},
		{name: "another port", listen: ":9000", advertise: "192.0.2.2:8091", own: "192.0.2.2", logged: "9000"},
		{name: "not listed", listen: ":8092", own: "192.0.2.9", logged: "no entry of managers"},
		{name: "no addresses", listen: ":8092", err: errors.New("address family not supported"), logged: "address family not supported"},
	} {
		t.Run(c.name, func(t *testing.T) {
			file := &config.Config{Managers: []string{first, second}}
			file.Control.Listen, file.Management.Advertise = c.listen, c.advertise
			interfaces := func() ([]net.Addr, error) { return []net.Addr{&net.IPNet{IP: net.ParseIP(c.own)}}, c.err }
			var log bytes.Buffer
			assert.Equal(t, c.want, ownURL(t.Context(), file, interfaces, slog.New(slog.NewTextHandler(&log, nil))))
			assert.Contains(t, log.String(), c.logged)
			assert.Equal(t, c.want == "", log.Len() > 0, log.String())
		})
	}
}
