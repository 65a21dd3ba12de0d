package clusters

import (
	"testing"

	"github.com/shearpin/shearpin/test/support/clustertest"
)

func TestMain(m *testing.M) { clustertest.Main(m) }
