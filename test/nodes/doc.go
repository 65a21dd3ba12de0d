// Package nodes checks how a manager identifies and reaches its nodes, and what the status says
// about them. It runs embedded nodes through the public API, and has only tests.
package nodes
