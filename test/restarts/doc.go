// Package restarts checks what a cluster keeps when engines restart at the worst moment. It runs embedded nodes in virtual time, and has only tests.
package restarts
