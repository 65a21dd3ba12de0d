package storetest_test //nolint:testableexamples // a test prints times

import (
	"testing"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/storetest"
)

// myStore is an implementation. This one lets the store in memory do all the work.
type myStore struct{ store.Store }

// checkMyStore is the body of its test. Each part of the check gets a new, empty store.
func checkMyStore(t *testing.T) {
	storetest.Run(t, func(*testing.T) store.Store { return myStore{store.NewMemory()} })
}

// In a test file, name the function TestMyStore instead.
func Example() {
	testing.Main(func(string, string) (bool, error) { return true, nil },
		[]testing.InternalTest{{Name: "TestMyStore", F: checkMyStore}}, nil, nil)
}
