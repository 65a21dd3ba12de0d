package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance/client"
)

// confirmation holds the flag --yes for commands that delete data. Without that flag, such a
// command asks for confirmation on a terminal, and fails in a script.
type confirmation struct {
	Yes bool `help:"Do it without asking."`
}

// confirming is implemented by commands that embed [confirmation], and so may ask the user before
// they delete data.
type confirming interface{ needsConfirmation() }

func (*confirmation) needsConfirmation() {}

var errNotConfirmed = errors.New("not confirmed; nothing has changed")

// ask sends a request that may need the user's confirmation. If the manager refuses it for that
// reason, ask prompts the user to type the name of the affected object, and then resends the
// request as confirmed.
func (c *confirmation) ask(ctx context.Context, name string, json bool, s streams, send func(confirmed bool) error) error {
	err := send(c.Yes)
	var problem *client.Problem
	if !errors.As(err, &problem) || problem.Code != client.CodeNotConfirmed {
		return err
	}
	if s.cluster != nil {
		problem.Text = fmt.Sprintf("in %s: %s", s.cluster, problem.Text)
	}
	if json || !isTerminal(s.in) {
		problem.Text += "; --yes does it"
		return problem
	}
	fmt.Fprintf(s.err, "%v.\n", problem)
	if err := awaitTyped(ctx, name, s); err != nil {
		return err
	}
	return send(true)
}

// awaitTyped prompts the user to type word, and fails on any other answer.
func awaitTyped(ctx context.Context, word string, s streams) error {
	fmt.Fprintf(s.err, "Type %s to go on: ", word)
	answer := make(chan string, 1)
	go func() { // the read can't be cancelled, but ends with the process
		line, _ := bufio.NewReader(s.in).ReadString('\n')
		answer <- strings.TrimSpace(line)
	}()
	select {
	case typed := <-answer:
		if typed != word {
			return errNotConfirmed
		}
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
