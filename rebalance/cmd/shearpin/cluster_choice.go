package main

// This file decides which cluster a command works on.
//
// Most commands only talk to a manager's control API, whose address can be set in SHEARPIN_CONTROL.
// The others connect directly to the nodes, to etcd or to the machines, and read the addresses and
// credentials from the cluster's configuration files. They can't honour SHEARPIN_CONTROL, so if it
// is set, they check that it refers to the same cluster as those files.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

const (
	controlVariable = "SHEARPIN_CONTROL"

	defaultConfig = "cluster.yaml"
	// packagedConfig is the file that the systemd service reads.
	packagedConfig = "/etc/shearpin/" + defaultConfig
	// defaultFolder is where init writes the files of a whole cluster.
	defaultFolder = "cluster"
)

// clusterChoice says where a command finds its cluster. Either the field control or the field file
// is set.
type clusterChoice struct {
	// control is a socket's path or a URL.
	control string
	// file is the path of a manager's configuration file.
	//
	// If that file is inside a folder that "shearpin init" has generated for a whole cluster,
	// folder is the path of that folder; otherwise it is empty. Such a file was written for another
	// machine, so its local paths and addresses don't apply on this one.
	file, folder string
}

// choice determines which cluster the command works on. It uses the first of these sources that is
// present: the flag --config or --control, the variable SHEARPIN_CONTROL, the file cluster.yaml in
// the working directory, and the folder named "cluster".
func (f *managerFlags) choice() clusterChoice {
	if f.Config == "" && f.Control != "" {
		return clusterChoice{control: f.Control}
	}
	folder := cmp.Or(f.Config, defaultFolder)
	found, _ := fs.Glob(os.DirFS(folder), "*/"+defaultConfig) // the pattern is valid
	if len(found) > 0 && isMissing(filepath.Join(f.Config, defaultConfig)) {
		return clusterChoice{file: filepath.Join(folder, found[0]), folder: folder}
	}
	return clusterChoice{file: f.path()}
}

// agentThatSaved returns the configuration file of the agent on this machine, if folder has changes
// that this agent has saved, and otherwise "". Such a folder says which cluster it belongs to, even
// on a machine without a manager.
func agentThatSaved(folder string) string {
	for _, path := range []string{filepath.Base(installedAgentFile), installedAgentFile} {
		agent, err := config.LoadAgent(path)
		if err == nil && isSameFile(folder+"/..", filepath.Join(filepath.Dir(agent.Resolve(agent.State)), "diverged")) {
			return path
		}
	}
	return ""
}

// description returns what the folder says about the cluster's machines. It is empty if that can't
// be read, as for a user who only has access to a manager's files.
func (at clusterChoice) description() *layout.Cluster {
	if described, err := layout.Read(at.folder); err == nil && described != nil {
		return described
	}
	return new(layout.Cluster)
}

// remoteManagers returns the URLs at which other machines reach the managers of c, which is a
// configuration in the folder. While machines are being replaced, c already lists the managers that
// will remain, so the outgoing ones are added.
func (at clusterChoice) remoteManagers(c *config.Config) []string {
	urls := c.Managers
	host, _, hostErr := net.SplitHostPort(c.Management.Advertise)
	_, port, portErr := net.SplitHostPort(c.Control.Listen)
	if len(urls) == 0 && hostErr == nil && portErr == nil && c.Control.TLS != nil {
		urls = []string{"https://" + net.JoinHostPort(host, port)}
	}
	for _, h := range at.description().OutgoingManagers() {
		urls = lists.Union(urls, []string{"https://" + h.At(layout.ControlPort)})
	}
	return urls
}

// source names the flag, variable or path that has selected the cluster, for use in messages.
func (f *managerFlags) source() string {
	switch at := f.choice(); {
	case at.control == "":
		return cmp.Or(at.folder, at.file)
	case slices.Contains(f.typed, "--control"):
		return "--control " + at.control
	default:
		return controlVariable + "=" + at.control
	}
}

// identify asks the manager which cluster it manages.
func (f *managerFlags) identify(ctx context.Context, timeout time.Duration) (cluster.ClusterIdentity, error) {
	api, err := f.connect()
	if err != nil {
		return cluster.ClusterIdentity{}, err
	}
	defer api.Close()
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no manager has answered within %v", timeout))
	defer cancel()
	status, err := api.Status(ctx)
	if err == nil && status.Cluster.UUID == "" {
		err = errors.New("its manager doesn't report the cluster's UUID")
	}
	return status.Cluster, err
}

// needingFiles is implemented by commands that find their cluster through a configuration file or a
// cluster folder, and not through the variable SHEARPIN_CONTROL.
type needingFiles interface {
	// files returns the path from which the command reads its cluster, in the form that --config
	// accepts. It also returns the flags with which a user can override that choice.
	//
	// If the command won't read any such file this time, files returns "" and nil.
	files() (config string, choosing []string)
}

func (f *etcdFlags) files() (string, []string)           { return f.Config, []string{"--config"} }
func (c *storeRestoreCommand) files() (string, []string) { return c.Config, []string{"--config"} }
func (f *folderFlags) files() (string, []string)         { return f.Folder, []string{"--folder"} }
func (c *rebalanceCommand) files() (string, []string)    { return c.filesIf(c.Standalone) }
func (c *bucketsAdoptCommand) files() (string, []string) { return c.filesIf(c.Standalone) }

func (f *managerFlags) filesIf(isStandalone bool) (string, []string) {
	if !isStandalone {
		return "", nil
	}
	return f.path(), []string{"--config"}
}

func (f *accessFlags) files() (string, []string) {
	if f.needsConfig { // the manager comes from the file, whatever --node says
		return f.Config, []string{"--config"}
	}
	return f.Config, []string{"--config", "--node"}
}

// checkVariable protects against working on the wrong cluster. Some commands find their cluster in
// configuration files, and ignore SHEARPIN_CONTROL, which a user who has set that variable may not
// expect. If the variable and the files may refer to different clusters, checkVariable refuses a
// command that makes changes, and prints a warning for any other.
func (c *commandLine) checkVariable(ctx context.Context, s streams) error {
	variable := &managerFlags{Control: os.Getenv(controlVariable), Token: os.Getenv("SHEARPIN_TOKEN_FILE"), CA: os.Getenv("SHEARPIN_CA")}
	chosen, needsFiles := c.chosen.(needingFiles)
	if variable.Control == "" || !needsFiles {
		return nil
	}
	path, choosing := chosen.files()
	isGiven := func(flag string) bool { return slices.Contains(c.typed, flag) && !slices.Contains(c.empty, flag) }
	own := &managerFlags{Config: path}
	if choosing == nil || slices.ContainsFunc(choosing, isGiven) || isMissing(own.choice().file) { // the command reports a missing file
		return nil
	}
	doubt := compareClusters(ctx, variable, own)
	if doubt == nil {
		return nil
	}
	text := fmt.Sprintf("%s takes its cluster from %s, and can't follow %s: %v", c.name, own.source(), controlVariable, doubt)
	remedy := fmt.Sprintf("Choose the cluster with %s, or unset the variable", strings.Join(choosing, " or "))
	if e := effectOf(c.chosen); e == changes || e == destroys {
		return &client.Problem{Code: client.CodeBadRequest, Text: printable.Line(text) + ". Nothing has changed. " + remedy}
	}
	s.warn(text + ". " + remedy)
	return nil
}

// compareClusters checks that two managers belong to the same cluster: the one whose address is in
// SHEARPIN_CONTROL, and the one in the configuration files. It returns an error if the clusters
// differ, or if it can't tell.
func compareClusters(ctx context.Context, variable, own *managerFlags) error {
	if own.choice().hasControl(variable.Control) {
		return nil
	}
	var found []clusterName
	for _, f := range []*managerFlags{variable, own} {
		identity, err := f.identify(ctx, probeTimeout)
		if err != nil {
			return fmt.Errorf("they may mean different clusters, and the cluster of %s can't be identified (%w)", f.source(), err)
		}
		found = append(found, clusterName{identity.UUID, identity.Name, f.source()})
	}
	if found[0].UUID != found[1].UUID {
		return fmt.Errorf("%s is not %s", found[0], found[1])
	}
	return nil
}

// hasControl reports whether the given socket path or URL is an address of the cluster's control
// API, according to the configuration file at.file.
func (at clusterChoice) hasControl(where string) bool {
	c, err := config.LoadControl(at.file)
	if err != nil {
		return false
	}
	url := strings.TrimSuffix(where, "/")
	// A file in a cluster folder is meant for another machine, so ignore its socket path and local
	// listen address. On this machine, they may belong to a different cluster's manager.
	if at.folder != "" {
		return slices.Contains(at.remoteManagers(c), url)
	}
	return slices.Contains(c.Managers, url) || url == "http://"+c.Control.Listen || url == "https://"+c.Control.Listen ||
		(c.Control.Socket != "" && isSamePath(where, c.Resolve(c.Control.Socket)))
}

// isSamePath reports whether two paths name the same file. The file need not exist, since a
// manager's socket is missing while the manager isn't running.
func isSamePath(a, b string) bool {
	return filepath.Base(a) == filepath.Base(b) && isSameFile(filepath.Dir(a), filepath.Dir(b)) ||
		filepath.Clean(a) == filepath.Clean(b) || isSameFile(a, b)
}

// clusterName tells the user which cluster a command works on. UUID and Name are empty if no
// manager has reported them.
type clusterName struct {
	UUID   string `json:"uuid,omitempty"`
	Name   string `json:"name,omitempty"`
	Source string `json:"source"`
}

func (n clusterName) String() string {
	if n.Name == "" {
		return "the cluster of " + printable.Line(n.Source)
	}
	return fmt.Sprintf("the cluster %q (%s)", n.Name, printable.Line(n.Source))
}

// naming is implemented by commands that can report the name of the cluster that they work on.
type naming interface {
	clusterName(ctx context.Context) clusterName
}

func (f *managerFlags) clusterName(ctx context.Context) clusterName {
	return f.clusterNameWithin(ctx, probeTimeout)
}

func (f *managerFlags) clusterNameWithin(ctx context.Context, timeout time.Duration) clusterName {
	identity, _ := f.identify(ctx, timeout) // a command that needs the manager reports the error itself
	return clusterName{identity.UUID, identity.Name, f.source()}
}

func (f *accessFlags) clusterName(ctx context.Context) clusterName {
	if len(f.Node) > 0 && !f.needsConfig {
		return clusterName{Source: "--node " + strings.Join(f.Node, ",")}
	}
	return f.manager().clusterNameWithin(ctx, membersTimeout)
}

// settleCluster checks that the command isn't about to work on the wrong cluster: see
// [commandLine.checkVariable]. For a command that deletes or overwrites data, it also returns the
// cluster's name, to show in prompts and results. For other commands, the name is nil.
func (c *commandLine) settleCluster(s streams) (name *clusterName, err error) {
	ctx, done := interruptible(s)
	err = c.checkVariable(ctx, s)
	if chosen, ok := c.chosen.(naming); ok && err == nil && effectOf(c.chosen) == destroys {
		name = new(chosen.clusterName(ctx))
	}
	done()
	if errors.Is(context.Cause(ctx), errInterrupted) {
		return nil, errInterrupted
	}
	return name, err
}
