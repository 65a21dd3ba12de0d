// Package restarts checks that restarted engines serve again by themselves, and what a cluster
// keeps when they restart at the worst moment. It also checks the order of a client's writes while
// engines and connections stall. It runs embedded nodes through the public API, mostly in virtual
// time, and has only tests.
package restarts
