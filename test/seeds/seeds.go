// Package seeds gives all random tests their seed. It is fixed, so that "go test" tries the same
// cases each time, unless the environment variable SHEARPIN_SEED overrides it. Importing the
// package also seeds the property tests of pgregory.net/rapid.
package seeds

import (
	"cmp"
	"flag"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"strconv"

	_ "pgregory.net/rapid" // registers the flag that init sets
)

func init() { //nolint:gochecknoinits // rapid has no other way to set a default
	if err := flag.Set("rapid.seed", strconv.FormatUint(First(), 10)); err != nil {
		panic(err)
	}
}

// First returns the seed for random tests. A test that needs several seeds uses First(), First()+1,
// and so on.
func First() uint64 {
	text := cmp.Or(os.Getenv("SHEARPIN_SEED"), "1")
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil || seed == 0 {
		panic(fmt.Sprintf("SHEARPIN_SEED is %q, must be a positive number", text))
	}
	return seed
}

// Rand returns a new generator seeded with [First].
func Rand() *rand.Rand { return rand.New(rand.NewPCG(First(), 0)) }

// InSample reports whether a case is among the given percentage of all cases. Another seed draws
// other cases.
func InSample(name string, percent int) bool {
	return rand.New(rand.NewPCG(First(), uint64(crc32.ChecksumIEEE([]byte(name))))).IntN(100) < percent
}
