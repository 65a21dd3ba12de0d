// Package web tests what a manager serves over HTTP with third-party tools: its page in a real
// Chromium, and its answers against openapi.json. It is its own module, which keeps those tools out
// of the core's dependencies, and exports nothing.
//
// The tests of the page need chromium on the PATH. With -screenshots DIR they save what it shows:
// wide and narrow, light and dark.
package web
