// Package integration tests whole supervision trees against embedded KV nodes, mostly over real
// sockets, with a leak check after each test. It has only tests.
package integration
