package resolve

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestGRPCOnlyDialsUnixSocketsItself(t *testing.T) {
	assert.Nil(t, System.ForGRPC("unix:///run/etcd.sock"))
	for _, endpoint := range []string{"https://10.0.0.1:2379", "http://etcd.test:2379", "10.0.0.1:2379"} {
		assert.NotNil(t, System.ForGRPC(endpoint), endpoint)
	}
}
