package store_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/store"
)

// Open a store for rebalance.Config.Store. It survives a restart, and refuses a write that is based
// on an old value.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "example")
	check(err)
	defer func() { check(os.RemoveAll(dir)) }()

	s, err := store.OpenFile(filepath.Join(dir, "cluster.db"))
	check(err)
	_, err = s.CompareAndSet(ctx, "owner", []byte("m1"), 0)
	check(err)
	check(s.Close())

	s, err = store.OpenFile(filepath.Join(dir, "cluster.db"))
	check(err)
	defer s.Close()
	_, err = s.CompareAndSet(ctx, "owner", []byte("m2"), 0)
	fmt.Println("conflict:", errors.Is(err, store.ErrConflict))
	owner, _, err := s.Get(ctx, "owner")
	check(err)
	fmt.Println("owner:", string(owner))
	// Output:
	// conflict: true
	// owner: m1
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
