package relay_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// Pass a frame from a producer to a consumer, until the producer goes away. Pipes stand in for the
// sockets to two KV nodes.
func Example() {
	producer, toProducer := net.Pipe()
	consumer, toConsumer := net.Pipe()
	ended := make(chan error)
	go func() {
		ended <- relay.New(relay.Config{Producer: toProducer, Consumer: toConsumer}).Run(context.Background())
	}()

	noop := mcbp.Packet{Magic: mcbp.MagicRequest, Opcode: mcbp.OpDCPNoop}
	sent := noop.Append(nil)
	_, err := producer.Write(sent)
	check(err)
	received := make(mcbp.Frame, len(sent))
	_, err = io.ReadFull(consumer, received)
	check(err)
	fmt.Println("the consumer has got a", received.Opcode())

	check(producer.Close())
	if failure, ok := errors.AsType[*relay.Failure](<-ended); ok {
		fmt.Println("the relay has ended because of the", failure.Side)
	}
	// Output:
	// the consumer has got a DCP_NOOP
	// the relay has ended because of the producer
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
