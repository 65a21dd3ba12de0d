//go:build !linux || 386 || s390x

package relay

import "github.com/shearpin/shearpin/dcp/mcbp"

// splicer moves bytes between sockets inside the kernel. It is not available on this platform.
type splicer struct{}

func newSplicer(*direction) *splicer { return nil }

func (*splicer) move(int) (int, error) { return 0, nil }

func (*splicer) await() (mcbp.Frame, error) { return nil, nil }

func (*splicer) peek(int) mcbp.Frame { return nil }

func (*splicer) hasPipe() bool { return false }

func (*splicer) release() {}
