package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/folder"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// These subcommands are helpers for the shell scripts that "shearpin machines" generates. A script
// pipes the output of a remote command into one of them, to do work that is awkward in the shell,
// such as parsing JSON.
type (
	machinesStepCommand struct {
		CheckNodes checkNodesCommand `cmd:"" help:"Fail if the cluster has unexpected nodes."`
		HadBackups hadBackupsCommand `cmd:"" help:"Print whether a bucket has been backed up: yes or no."`
		Inherit    inheritCommand    `cmd:"" help:"Print an archive of a host's files, with the settings of a running machine."`
	}
	checkNodesCommand struct {
		Names     []string `arg:"" help:"The known nodes."`
		Addresses []string `help:"The known machines. Default: any."`
	}
	hadBackupsCommand struct{}
	inheritCommand    struct {
		folderFlags

		Name string `arg:"" help:"The host."`
		List bool   `help:"Only print the files that the settings refer to, quoted for the shell."`
	}
)

// maxAnswer limits how many bytes of a remote command's output are read from standard input.
const maxAnswer = 64 << 20

// withAnswer reads a machine's output from standard input, passes it to decide, and returns the
// exit status.
func withAnswer(s streams, decide func(answer []byte) error) int {
	answer, err := io.ReadAll(io.LimitReader(s.in, maxAnswer))
	if err == nil {
		err = decide(answer)
	}
	return finish(err, s)
}

func (c *checkNodesCommand) validate() error { return nil }

func (c *checkNodesCommand) run(s streams) int {
	return withAnswer(s, func(answer []byte) error { return deploy.CheckNodes(answer, c.Names, c.Addresses) })
}

func (c *hadBackupsCommand) validate() error { return nil }

func (c *hadBackupsCommand) run(s streams) int {
	return withAnswer(s, func(answer []byte) error {
		had, err := deploy.HadBackups(answer)
		if err == nil {
			fmt.Fprintln(s.out, map[bool]string{true: "yes", false: "no"}[had])
		}
		return err
	})
}

func (c *inheritCommand) run(s streams) int {
	cluster, err := c.cluster()
	if err != nil {
		return fail(err, exitUsage, s)
	}
	return withAnswer(s, func(archive []byte) error {
		heir, err := folder.Inherit(cluster, c.Folder, c.Name, archive)
		if err != nil {
			return err
		}
		if c.List {
			fmt.Fprintln(s.out, strings.Join(layout.Texts(slices.Sorted(maps.Keys(heir.Files)), advice.Word), " "))
			return nil
		}
		for _, note := range heir.Notes {
			fmt.Fprintf(s.err, "warning: %s.\n", note)
		}
		packed, err := heir.Pack()
		if err == nil {
			_, err = s.out.Write(packed)
		}
		return err
	})
}
