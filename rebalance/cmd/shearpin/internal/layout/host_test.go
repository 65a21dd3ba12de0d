package layout

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestInvalidHostAddressIsRejected(t *testing.T) {
	known := []Host{{"a", "fd00::1", ""}, {"b", "db1.example.com", ""}, {"c", "10.0.0.1", ""}, {"old", "10.0.0", ""}}
	add := func(text string) error {
		h, err := ParseHost(text)
		if err == nil {
			_, err = (&Cluster{Hosts: known}).Add([]Host{h})
		}
		return err
	}
	for address, want := range map[string]string{
		"10.0.0.256": "four numbers", "10.0.1": "four numbers", "010.000.000.001": "four numbers", "0x0a000001": "four numbers",
		"0.0.0.0": "no machine", "::": "no machine", "224.0.0.1": "no machine", "255.255.255.255": "no machine",
		"127.0.0.2": "loopback", "LocalHost.": "loopback", "10.0.0.4,10.0.0.5": "--addresses",
		"db1..example.com": "each part", "db-.example.com": "each part",
		"FD00:0::1": "conflicts", "DB1.example.com.": "conflicts", "::ffff:10.0.0.1": "conflicts",
		"10.0.0.2\r": "carriage return", "\uFEFF10.0.0.2": "byte order mark", "10.0.0.2\u00A0": "no-break space", "10.0.0.2\x7f": "U+007F",
	} {
		require.ErrorContains(t, add("new="+address), want, address)
	}
	for _, text := range []string{"new=1db.example.com.", "new=fd00::2,east", "old=10.0.0"} {
		require.NoError(t, add(text))
	}
}

func TestOtherAddressesAreChecked(t *testing.T) {
	for text, want := range map[string]string{
		"n0": "must be NAME=ADDRESS", "n0=10.0.0.256": "four numbers",
		"n0=10.0.1.1,": "must be NAME=ADDRESS", "n0=10.0.1.1\r": "carriage return",
		"n2=10.0.1.1": "no host", "n0=10.0.1.1,DB1.example.com": "is the address of n1",
	} {
		name, addresses, err := ParseAddresses(text)
		if err == nil {
			c := Cluster{Hosts: []Host{{"n0", "10.0.0.1", ""}, {"n1", "db1.example.com", ""}}}
			_, err = c.SetAddresses(map[string][]string{name: addresses})
		}
		require.ErrorContains(t, err, want, text)
	}
}
