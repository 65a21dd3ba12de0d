package vbmap

import (
	"slices"
	"strings"
)

// Undefined stands for an empty slot in a chain: a copy that no node has. Such a slot is called an
// undefined member.
const Undefined = ""

// Chain is the ordered list of a vbucket's copies. Position 0 is the active, the others are
// replicas. Members may be [Undefined]; in a valid chain these are last.
type Chain []string

// Active is the member at position 0, or [Undefined].
func (c Chain) Active() string {
	if len(c) == 0 {
		return Undefined
	}
	return c[0]
}

// Replicas returns the nodes that hold replicas, in order, as a new slice. It leaves out empty
// slots.
func (c Chain) Replicas() []string {
	if len(c) == 0 {
		return nil
	}
	return c[1:].Members()
}

// Members returns the nodes in the chain, in order, as a new slice. It leaves out empty slots.
func (c Chain) Members() []string {
	var members []string
	for _, node := range c {
		if node != Undefined {
			members = append(members, node)
		}
	}
	return members
}

// Contains reports whether node, which must not be [Undefined], has a copy.
func (c Chain) Contains(node string) bool { return slices.Contains(c, node) }

// Equal reports whether both chains have the same members at the same positions.
func (c Chain) Equal(other Chain) bool { return slices.Equal(c, other) }

// Clone returns a copy of c.
func (c Chain) Clone() Chain { return slices.Clone(c) }

// Aligned returns a copy of c, truncated or padded with [Undefined] to the length given by copies.
func (c Chain) Aligned(copies int) Chain {
	aligned := make(Chain, copies)
	copy(aligned, c)
	return aligned
}

// Without returns the chain after a hard failover of nodes: the remaining members keep their order
// and move forward, and the end is padded with [Undefined].
func (c Chain) Without(nodes ...string) Chain {
	left := make(Chain, 0, len(c))
	for _, node := range c {
		if node != Undefined && !slices.Contains(nodes, node) {
			left = append(left, node)
		}
	}
	return left.Aligned(len(c))
}

// String formats the chain as [n0 n1 -].
func (c Chain) String() string {
	var text strings.Builder
	text.WriteByte('[')
	for i, node := range c {
		if i > 0 {
			text.WriteByte(' ')
		}
		if node == Undefined {
			node = "-"
		}
		text.WriteString(node)
	}
	text.WriteByte(']')
	return text.String()
}
