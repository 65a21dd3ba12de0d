package kv

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A manager with a hundred buckets logs in thousands of times, and derives the keys
// once for each node.
func TestTheKeyCacheIsBounded(t *testing.T) {
	clients := scramClients{all: map[scramUser]*scramClient{}}
	get := func(name string) *scramClient {
		client, err := clients.get(ScramSHA512, Credentials{User: name, Password: "secret"})
		require.NoError(t, err)
		return client
	}
	first := get("a")
	for range 2 {
		for i := range maxScramSalts {
			clients.recordSalt(first, strconv.Itoa(i))
		}
	}
	assert.Same(t, first, get("a"))
	clients.recordSalt(first, "one more")
	second := get("a")
	assert.NotSame(t, first, second)
	clients.recordSalt(first, "a login that had begun before")
	assert.Same(t, second, get("a"))
	clients.recordSalt(second, strings.Repeat("s", maxScramSalt+1))
	assert.NotSame(t, second, get("a"))
	for i := range 3 * maxScramUsers {
		get(strconv.Itoa(i))
		assert.LessOrEqual(t, len(clients.all), maxScramUsers)
	}
}
