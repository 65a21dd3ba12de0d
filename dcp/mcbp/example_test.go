package mcbp_test

import (
	"fmt"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Build two requests, and split the bytes into frames again as a reader would.
func Example() {
	var stream []byte
	for _, key := range []string{"order-1", "order-22"} {
		request := mcbp.Packet{Magic: mcbp.MagicRequest, Opcode: mcbp.OpGet, VBucket: 7, Key: []byte(key)}
		stream = request.Append(stream)
	}
	for len(stream) > 0 {
		n, err := mcbp.FrameLen(stream, mcbp.DefaultMaxBody)
		if err != nil {
			panic(err)
		}
		frame := mcbp.Frame(stream[:n])
		fmt.Printf("%v of %s in vb %d: %d bytes\n", frame.Opcode(), frame.Key(), frame.VBucket(), n)
		stream = stream[n:]
	}
	// Output:
	// GET of order-1 in vb 7: 31 bytes
	// GET of order-22 in vb 7: 32 bytes
}
