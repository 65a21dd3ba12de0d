package console

import (
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
)

// Users prints the accounts of applications, and the nodes that lack the latest change.
func (c *Console) Users(is cluster.Users) {
	rows := [][]string{{"USER", "PASSWORDS", "ROLES"}}
	for _, u := range is.Users {
		rows = append(rows, []string{u.Name, map[bool]string{false: "1", true: "2"}[u.Rotating], strings.Trim(fmt.Sprint(u.Roles), "[]")})
	}
	c.narrowed(rows)
	c.lines(trouble.Texts(trouble.UsersBehind(is.Behind)))
}
