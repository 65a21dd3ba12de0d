package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/internal/users"
)

// usersCommand manages the accounts of applications.
type (
	usersCommand struct {
		List   usersListCommand     `cmd:"" default:"withargs" help:"List the users and their roles."`
		Add    usersAddCommand      `cmd:"" help:"Create a user for an application."`
		Edit   usersEditCommand     `cmd:"" help:"Replace the roles of a user."`
		Rotate usersPasswordCommand `cmd:"" name:"password" help:"Change the password of a user."`
		Remove usersRemoveCommand   `cmd:"" help:"Delete a user."`
	}
	usersListCommand struct{ managerFlags }
	usersAddCommand  struct {
		userFlags
		roleFlags
		passwordFlags
		creation
	}
	usersEditCommand struct {
		userFlags
		roleFlags
	}
	usersPasswordCommand struct {
		userFlags
		passwordFlags

		KeepOld bool `help:"Keep the current password valid too, until you revoke it with --drop-old."`
		DropOld bool `help:"Revoke the older of the user's two passwords, without setting a new one."`
	}
	usersRemoveCommand struct {
		userFlags
		deletion
	}
)

type userFlags struct {
	managerFlags

	Name string `arg:"" help:"The user's name."`
	// unchanged says why there was nothing to do.
	unchanged string
}

type roleFlags struct {
	Role []cluster.Role `required:"" placeholder:"ROLE:BUCKET" help:"data_reader, data_writer, data_dcp_reader, bucket_full_access or scope_admin. BUCKET may be *. ROLE[BUCKET] works too. Repeatable."`
}

type passwordFlags struct {
	From string `name:"password-file" placeholder:"FILE" help:"The file with the password. Default: a random password, which is printed once."`
}

// changedUsers is the output of a command that changes a user. If the command made up a password,
// Generated contains it.
type changedUsers struct {
	cluster.Users

	Generated string `json:"password,omitempty"`
	Changed   bool   `json:"changed"`
}

func (f *userFlags) validate() error {
	if f.Name == "" {
		return errors.New("the name of the user is empty")
	}
	return f.managerFlags.validate()
}

// change sends a change of users to the manager. It fails if the change has not reached every node
// yet, because a script may be about to rely on the change.
func (f *userFlags) change(s streams, generated string, send func(context.Context, *client.Client) (cluster.Users, error)) int {
	changed, status := query(&f.managerFlags, s, func(api *client.Client, ctx context.Context) (changedUsers, error) {
		all, err := send(ctx, api)
		if f.unchanged != "" {
			generated = ""
		}
		return changedUsers{all, generated, f.unchanged == ""}, err
	}, func(screen *console.Console, answer changedUsers) {
		if f.unchanged != "" {
			screen.Step(f.unchanged)
		}
		screen.Users(answer.Users)
		if generated != "" {
			fmt.Fprintf(s.out, "\nThe password of %s, which cannot be shown again: %s\n", f.Name, generated)
		}
	})
	if changed.Generated != "" && s.outputError() != nil { // standard error is no place for it, since that often goes to a log
		fail(fmt.Errorf("the new password of %s is in force, but could not be printed. Set another one", f.Name), exitFailed, s)
	}
	if len(changed.Behind) > 0 {
		return fail(errors.New("the change is stored, but not every node has it yet; the manager keeps trying"), exitFailed, s)
	}
	return status
}

func (f *userFlags) findIn(all cluster.Users) (cluster.User, bool) {
	i := slices.IndexFunc(all.Users, func(u cluster.User) bool { return u.Name == f.Name })
	if i < 0 {
		return cluster.User{}, false
	}
	return all.Users[i], true
}

// edit asks the manager to edit a user, and sets f.unchanged if the edit made no difference.
// Setting a password without keeping the old one always counts as a difference, because the manager
// doesn't reveal whether the two are the same.
func (f *userFlags) edit(ctx context.Context, api *client.Client, edit cluster.UserEdit) (cluster.Users, error) {
	before, _ := api.Users(ctx) // if this fails, the edit counts as a change
	after, err := api.EditUser(ctx, f.Name, edit)
	was, existed := f.findIn(before)
	now, _ := f.findIn(after)
	if existed && slices.Equal(was.Roles, now.Roles) && was.Rotating == now.Rotating && (edit.Password == "" || edit.KeepOld) {
		f.unchanged = f.Name + " is unchanged"
	}
	return after, err
}

// withPassword runs a command that sets a user's password. It reads the password from
// --password-file, or else generates one, and passes it to the function that sends the request.
func (f *userFlags) withPassword(
	p passwordFlags, s streams, send func(context.Context, *client.Client, string) (cluster.Users, error),
) int {
	password := rand.Text()
	generated := password
	if p.From != "" {
		var err error
		if password, err = config.ReadSecret(p.From); err != nil {
			return reportError(fmt.Errorf("--password-file: %w", err), exitUsage, f.JSON, s)
		}
		generated = ""
	}
	return f.change(s, generated, func(ctx context.Context, api *client.Client) (cluster.Users, error) { return send(ctx, api, password) })
}

func (c *usersListCommand) run(s streams) int {
	return call(&c.managerFlags, s, (*client.Client).Users, (*console.Console).Users)
}

func (c *usersAddCommand) run(s streams) int {
	return c.withPassword(c.passwordFlags, s, func(ctx context.Context, api *client.Client, password string) (cluster.Users, error) {
		all, refusal := api.AddUser(ctx, cluster.NewUser{Name: c.Name, Roles: c.Role, Password: password})
		if !c.mayExist(refusal) {
			return all, refusal
		}
		all, err := api.Users(ctx)
		existing, exists := c.findIn(all)
		if !exists {
			return cluster.Users{}, cmp.Or(err, refusal)
		}
		var found differences
		found.compare("the roles", fmt.Sprint(existing.Roles), fmt.Sprint(users.Canonical(c.Role)))
		if err := found.refusal("user " + c.Name); err != nil {
			return cluster.Users{}, err
		}
		c.unchanged = c.Name + " already exists, and keeps its password"
		return all, nil
	})
}

func (c *usersEditCommand) run(s streams) int {
	return c.change(s, "", func(ctx context.Context, api *client.Client) (cluster.Users, error) {
		return c.edit(ctx, api, cluster.UserEdit{Roles: users.Canonical(c.Role)})
	})
}

func (c *usersPasswordCommand) validate() error {
	if c.DropOld && (c.KeepOld || c.From != "") {
		return errors.New("--drop-old cannot be combined with --keep-old or --password-file")
	}
	return c.userFlags.validate()
}

func (c *usersPasswordCommand) run(s streams) int {
	send := func(ctx context.Context, api *client.Client, password string) (cluster.Users, error) {
		return c.edit(ctx, api, cluster.UserEdit{Password: password, KeepOld: c.KeepOld, DropOld: c.DropOld})
	}
	if c.DropOld {
		return c.change(s, "", func(ctx context.Context, api *client.Client) (cluster.Users, error) { return send(ctx, api, "") })
	}
	return c.withPassword(c.passwordFlags, s, send)
}

func (c *usersRemoveCommand) run(s streams) int {
	return c.change(s, "", func(ctx context.Context, api *client.Client) (cluster.Users, error) {
		all, err := api.RemoveUser(ctx, c.Name)
		if c.isGone(err) {
			c.unchanged = c.Name + " does not exist"
			return api.Users(ctx) // a node may still lack an earlier removal
		}
		return all, err
	})
}
