package layout

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"embed"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"text/template"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

//go:embed *.yaml
var templates embed.FS

// valid is the lifetime of certificates. The one that browsers see gets validInBrowsers, because Apple's systems refuse more than 825 days.
const (
	valid           = 5 * 365 * 24 * time.Hour
	validInBrowsers = 820 * 24 * time.Hour
)

// Write creates the files that are missing in a folder. In existing configurations, which the operator may have edited, it only updates the lists
// of machines. With renew, it replaces all certificates with new ones for the same keys.
func (c *Cluster) Write(dir string, renew bool) error {
	if err := c.check(); err != nil {
		return err
	}
	if err := c.CheckIntact(dir); err != nil {
		return err
	}
	if err := c.clearRetired(dir); err != nil {
		return err
	}
	if err := c.rekey(dir); err != nil {
		return err
	}
	privateDir := filepath.Join(dir, private)
	if err := c.issue(privateDir, renew); err != nil {
		return err
	}
	for _, secret := range secrets {
		if err := writeNew(filepath.Join(privateDir, secret), []byte(rand.Text()+"\n"), 0o600); err != nil {
			return err
		}
	}
	for _, h := range c.Hosts {
		if err := c.writeHost(filepath.Join(dir, h.Name), privateDir, h); err != nil {
			return err
		}
	}
	if err := errors.Join(c.writePrometheus(dir, privateDir), WriteAccess(dir)); err != nil {
		return err
	}
	if err := c.relist(dir); err != nil {
		return err
	}
	return c.store(privateDir) // last, so that a call that has failed can be repeated
}

// accessFolder has the files that clients and operators need. Unlike a host's folder, it stays when machines are retired.
const accessFolder = "_access"

// Access returns the permanent path of ca.pem or admin.token.
func Access(dir, name string) string { return filepath.Join(dir, accessFolder, name) }

// WriteAccess writes the files of [Access], which folders from earlier releases lack.
func WriteAccess(dir string) error {
	privateDir := filepath.Join(dir, private)
	return errors.Join(atomicfile.MkdirAll(filepath.Join(dir, accessFolder), 0o700),
		copyFile(filepath.Join(privateDir, trusted(privateDir, "ca.pem", "ca.pem")), Access(dir, "ca.pem"), 0o644),
		copyFile(filepath.Join(privateDir, "admin.token"), Access(dir, "admin.token"), 0o600))
}

func (c *Cluster) store(privateDir string) error {
	text, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		return err
	}
	return write(filepath.Join(privateDir, description), text, 0o600)
}

// relist updates the lists of machines in the managers' configurations.
func (c *Cluster) relist(dir string) error {
	nodes, managers := c.added, false
	if c.unfinished {
		nodes, managers = c.Change.nodes(), c.Change.changesManagers()
	}
	if !c.stored || len(nodes) == 0 && !managers {
		return nil
	}
	for _, h := range c.managers() {
		files := []string{"cluster.yaml"}
		if c.hasEtcd(h) {
			files = append(files, "etcd.yaml")
		}
		for _, name := range files {
			fresh, err := c.render(name, h)
			if err == nil {
				err = Relist(filepath.Join(dir, h.Name, name), fresh, nodes, managers)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// issue creates the certificates. etcd gets a CA of its own, because it trusts every certificate from its CA.
func (c *Cluster) issue(privateDir string, renew bool) error {
	own := transport.Pairs{Servers: map[string][]string{}, Valid: valid, Renew: renew}
	control := transport.Pairs{Servers: map[string][]string{}, Valid: validInBrowsers, Renew: renew || c.unfinished && c.Change.changesManagers()}
	etcd := transport.Pairs{Servers: map[string][]string{}, Mutual: true, Valid: valid, Renew: renew}
	for _, h := range c.Hosts {
		own.Agents, own.Servers["engine-"+h.Name] = append(own.Agents, h.Name), c.addresses(h)
	}
	for _, h := range c.managers() { // all managers share one control certificate, so that a command that trusts one trusts all
		own.Managers, control.Servers["control"] = append(own.Managers, h.Name), append(control.Servers["control"], c.addresses(h)...)
		etcd.Servers["etcd-"+h.Name] = c.addresses(h)
	}
	_, err := transport.Issue(privateDir, own)
	if err == nil {
		_, err = transport.Issue(privateDir, control)
	}
	if err == nil && c.Managers > 1 {
		_, err = transport.Issue(filepath.Join(privateDir, "etcd"), etcd)
	}
	return err
}

// CutShort returns when the CA expires, and whether that shortens the lifetime of new certificates.
func CutShort(dir string) (end time.Time, short bool, err error) {
	authority, err := tls.LoadX509KeyPair(filepath.Join(dir, private, "ca.pem"), filepath.Join(dir, private, "ca.key"))
	if err != nil {
		return end, false, err
	}
	return authority.Leaf.NotAfter, time.Until(authority.Leaf.NotAfter) < valid, nil
}

// shared is the mode of a machine's files. They are group-readable, because the services' group owns them in /etc/shearpin.
const shared = 0o640

func (c *Cluster) writeHost(dir, privateDir string, h Host) error {
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	pair := func(name, source string) map[string]string {
		return map[string]string{name + ".pem": source + ".pem", name + ".key": source + ".key"}
	}
	copies, configurations := map[string]string{"ca.pem": trusted(privateDir, "ca.pem", "ca.pem"), "password": "password", readToken: readToken}, []string{"agent.yaml"}
	maps.Copy(copies, pair("agent", "agent-"+h.Name))
	maps.Copy(copies, pair("engine", "engine-"+h.Name))
	if c.manages(h) {
		copies["admin.token"], configurations = "admin.token", append(configurations, "cluster.yaml")
		maps.Copy(copies, pair("manager", "manager-"+h.Name))
		maps.Copy(copies, pair("control", "control"))
	}
	if c.hasEtcd(h) {
		copies["etcd-ca.pem"], configurations = trusted(privateDir, "etcd-ca.pem", "etcd/ca.pem"), append(configurations, "etcd.yaml")
		maps.Copy(copies, pair("etcd", "etcd/etcd-"+h.Name))
	}
	for _, name := range configurations { // first, because agent.yaml is what marks a host's folder
		text, err := c.render(name, h)
		if err == nil {
			err = writeNew(filepath.Join(dir, name), text, shared)
		}
		if err != nil {
			return err
		}
	}
	for name, source := range copies {
		put := writeNew // the operator may have changed a secret
		if strings.HasSuffix(name, ".pem") {
			put = write
		}
		text, err := os.ReadFile(filepath.Join(privateDir, source))
		if err == nil {
			err = put(filepath.Join(dir, name), text, shared)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// The ports of a machine. enginePort and managementPort are the TLS ports that SDKs expect.
const (
	systemPort     = 11206
	enginePort     = 11207
	agentPort      = 11220
	controlPort    = 8092
	peerPort       = 2380
	managementPort = 18091
)

func (h Host) at(port int) string { return net.JoinHostPort(h.Address, strconv.Itoa(port)) }

// everywhere returns the address for listening on all interfaces. In a cloud, the host's address may not belong to any of them.
func (h Host) everywhere(port int) string {
	if strings.Contains(h.Address, ":") {
		return Host{Address: "::"}.at(port)
	}
	return Host{Address: "0.0.0.0"}.at(port)
}

func (c *Cluster) render(name string, h Host) ([]byte, error) {
	form, err := template.New(name).Funcs(template.FuncMap{
		"quote": strconv.Quote, // YAML reads Go's escapes
		"at":    Host.at, "everywhere": h.everywhere,
	}).ParseFS(templates, name)
	if err != nil {
		return nil, err
	}
	var text bytes.Buffer
	err = form.Execute(&text, map[string]any{
		"Cluster": c, "Host": h, "Managers": c.managers(), "Several": c.Managers > 1,
		"Engine": enginePort, "Agent": agentPort, "Control": controlPort, "Management": managementPort, "Metrics": metricsPort,
	})
	if err == nil {
		err = checkRendered(filepath.Join(h.Name, name), text.Bytes())
	}
	return text.Bytes(), err
}

// writeNew writes a file unless it already exists.
func writeNew(path string, text []byte, mode fs.FileMode) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return write(path, text, mode)
}

// write ignores the umask, because files keep their mode when they are copied to their hosts.
func write(path string, text []byte, mode fs.FileMode) error {
	return atomicfile.Replace(path, text, mode, atomicfile.IgnoreUmask)
}

// checkRendered refuses a configuration that the manager or the agent would refuse. The script checks it again on the machine, along with its files.
func checkRendered(path string, text []byte) (err error) {
	switch filepath.Base(path) {
	case "agent.yaml":
		_, err = config.ParseAgent(path, text)
	case "cluster.yaml":
		_, err = config.Parse(path, text)
	}
	return err
}
