package nodeagent

import (
	"bufio"
	"context"
	"fmt"
	"net/http"

	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

const (
	// maxOrder is the maximum size of an order in an exchange: others wait behind it.
	maxOrder = 64 << 10
	// ordersAtOnce is the maximum number of orders without an answer in an exchange. Further ones are not read, so that all of them together
	// take no more memory than other requests may.
	ordersAtOnce = maxBodies / maxOrder
)

// exchange answers a [wire.ExchangeRequest].
func (s *server) exchange(ctx context.Context, w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lines := bufio.NewScanner(r.Body)
	lines.Buffer(nil, maxOrder)
	lines.Scan()
	first, err := decode(lines.Bytes(), wire.Order{})
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	sender, answers := first, make(chan []byte, ordersAtOnce)
	sender.Args = nil
	var orders errgroup.Group
	orders.SetLimit(ordersAtOnce)
	orders.Go(func() error {
		defer cancel()
		for lines.Scan() {
			order, err := decode(lines.Bytes(), sender)
			if err != nil {
				return err
			}
			orders.Go(func() error {
				select {
				case answers <- fmt.Appendf(nil, "%s %s\n", order.ID, s.answer(ctx, order.Name, &order.Request, r.RemoteAddr)):
				case <-ctx.Done():
				}
				return nil
			})
		}
		return lines.Err()
	})
	s.stream(ctx, w, &first.Request, answers)
	cancel()
	_ = r.Body.Close()
	_ = orders.Wait() // the manager repeats orders without an answer
}
