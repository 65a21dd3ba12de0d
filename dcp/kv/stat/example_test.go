package stat_test

import (
	"fmt"

	"github.com/shearpin/shearpin/dcp/kv/stat"
)

func ExampleSet() {
	reported := stat.Set{"ep_degraded_mode": "false", "ep_max_size": "104857600"} // as from stat.Read
	fmt.Println(reported.AdmitsClients(), reported.Uint(stat.Quota)>>20, "MiB")
	// Output: true 100 MiB
}
