// Package integration tests whole supervision trees over real sockets, against embedded KV nodes,
// with a leak check after each test. It has only tests.
package integration
