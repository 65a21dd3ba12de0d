// Package wire defines the protocol between managers and agents: JSON over HTTP/2.
//
// A request is a POST to /v1/NAME with a [Request]. The answer is an [Answer] with status 200;
// other statuses are transport errors. The agent's events are lines of JSON, each an [Event].
//
// Both ends ignore unknown fields. A field never changes its meaning: a new meaning needs a new
// field. An agent that doesn't know a request refuses it with [UnknownRequest].
package wire

// The versions of the protocol that this release speaks: its own and the previous one. [Hello]
// selects the highest that both ends support.
const (
	Protocol       = 1
	OldestProtocol = 1
)

// Protocols returns all supported versions of the protocol.
func Protocols() (all []int) {
	for v := OldestProtocol; v <= Protocol; v++ {
		all = append(all, v)
	}
	return all
}
