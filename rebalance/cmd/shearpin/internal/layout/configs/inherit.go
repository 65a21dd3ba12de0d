package configs

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"path"
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Operators edit the configuration files directly on the machines. So neither the templates nor the
// operator's folder can be relied on to have a running cluster's settings. A joining host therefore
// inherits its settings from the configuration files of a running machine. It even inherits keys
// that this release doesn't know.
//
// In this package, the joining host is called the heir, and the running machine the donor.

// ownKeys are the configuration keys whose values are specific to one machine. A joining host
// doesn't copy them from a running machine.
var ownKeys = []string{
	"node", "engine", "state", "store", "management.external",
	"daemon.command", "daemon.folder", "daemon.second_password_file", "daemon.certificate", "daemon.key",
	"peer_tls.certificate", "peer_tls.key", "etcd.certificate", "etcd.key", "monitoring.tls.certificate", "monitoring.tls.key",
}

// ownEtcdKeys are the keys of etcd.yaml that describe one machine, and are not inherited.
var ownEtcdKeys = []string{
	"name", "data-dir", "wal-dir", "force-new-cluster", "initial-advertise-peer-urls", "advertise-client-urls",
	"client-transport-security.cert-file", "client-transport-security.key-file",
	"peer-transport-security.cert-file", "peer-transport-security.key-file",
}

// addressKeys are the keys whose values are addresses of one machine: see [Inheritance.translate].
var addressKeys = []string{
	"listen", "daemon.listen", "daemon.system", "monitoring.listen", "control.listen", "management.listen", "management.advertise",
	"listen-peer-urls", "listen-client-urls", "listen-metrics-urls",
}

// listKeys are the configuration keys that list the cluster's nodes, managers or etcd members. When
// a joining host inherits a running machine's configuration, these keys get special treatment: they
// are brought up to date with the cluster's description, as [Relist] does.
var listKeys = []string{"nodes", "managers", "etcd.endpoints", initialCluster, initialState}

// Inheritance builds the configuration files for a host that joins a running cluster (the heir), by
// copying the settings of a machine that is already running (the donor).
type Inheritance struct {
	// Files lists the files that the copied settings refer to, which the joining host therefore
	// needs too. Each key is a path on the source machine, and its value is the destination,
	// relative to /etc/shearpin.
	Files map[string]string
	// Notes tell the operator where the joining host's settings differ from those of the machine
	// that they were copied from.
	Notes []string

	cluster     *layout.Cluster
	donor, heir layout.Host
}

// NewInheritance returns an [Inheritance] for the given joining host. The last argument is the
// content of agent.yaml on the running machine whose settings are to be copied. The node name in
// that file identifies the machine.
func NewInheritance(c *layout.Cluster, heir layout.Host, agent []byte) (*Inheritance, error) {
	var file struct{ Node string }
	if err := yaml.Unmarshal(agent, &file); err != nil {
		return nil, fmt.Errorf("the agent.yaml to inherit from: %w", err)
	}
	known := slices.Clone(c.Hosts)
	if c.Change != nil {
		for _, l := range c.Change.Leaving {
			known = append(known, l.Host())
		}
	}
	at := slices.Index(layout.Names(known), file.Node)
	if at < 0 {
		return nil, errors.New("the settings to inherit have not arrived, or belong to no machine of this cluster")
	}
	return &Inheritance{Files: map[string]string{}, cluster: c, donor: known[at], heir: heir}, nil
}

// Merge returns the content that the configuration file with the given name should have on the
// joining host. It merges two versions of that file. The argument inherited is the version from the
// running machine. The argument own is the version in the joining host's folder, which the operator
// may have edited for that host.
func (in *Inheritance) Merge(name string, inherited, own []byte) ([]byte, error) {
	if inherited == nil {
		if name == "cluster.yaml" {
			in.notef("no manager is left to inherit from: check the settings and tokens in the cluster.yaml of %s", in.heir.Name)
		}
		return own, nil
	}
	heirText, heirErr := Render(in.cluster, name, in.heir)
	donorText, donorErr := Render(in.cluster, name, in.donor)
	var v versions
	err := errors.Join(heirErr, donorErr, parse(own, &v.heir), parse(heirText, &v.heirDefault), parse(donorText, &v.donorDefault))
	if err != nil {
		return nil, fmt.Errorf("%s of %s: %w", name, in.heir.Name, err)
	}
	source := name + " of " + in.donor.Name
	nodes, _ := in.cluster.ChangedLists()
	text, err := editText(source, bytes.Replace(inherited, firstLine(donorText), firstLine(heirText), 1), relisting(v.heir, nodes, true))
	if err != nil {
		return nil, err
	}
	return editText(source, text, func(has yaml.MapSlice) yaml.MapSlice {
		v.donor = has
		return in.mergeSection(name, "", v)
	})
}

func parse(text []byte, into *yaml.MapSlice) error {
	return yaml.UnmarshalWithOptions(text, into, yaml.UseOrderedMap())
}

// firstLine returns the first line of a rendered template. That line is a comment that says which
// host the file is for.
func firstLine(text []byte) []byte { return text[:bytes.IndexByte(text, '\n')+1] }

// versions holds four versions of one configuration section, for merging:
//
//   - donor is from the running machine's actual file.
//   - heir is from the joining host's actual file.
//   - donorDefault and heirDefault are what the template generates for those two hosts.
//
// Wherever an actual file differs from its default, the operator has edited it.
type versions struct{ donor, donorDefault, heir, heirDefault yaml.MapSlice }

func (v versions) section(key string) versions {
	of := func(keys yaml.MapSlice) yaml.MapSlice {
		inner, _ := value(keys, key).(yaml.MapSlice)
		return inner
	}
	return versions{of(v.donor), of(v.donorDefault), of(v.heir), of(v.heirDefault)}
}

// mergeSection builds one section of a joining host's configuration file, by merging that host's
// own settings with those of a running machine. A nil value in the result means that the key must
// be left out.
func (in *Inheritance) mergeSection(file, prefix string, v versions) (merged yaml.MapSlice) {
	for _, item := range slices.Concat(v.donor, v.heir) {
		if !slices.ContainsFunc(merged, func(done yaml.MapItem) bool { return done.Key == item.Key }) {
			merged = append(merged, yaml.MapItem{Key: item.Key, Value: in.mergeKey(file, prefix, fmt.Sprint(item.Key), v)})
		}
	}
	return merged
}

func (in *Inheritance) mergeKey(file, prefix, key string, v versions) any {
	field := prefix + key
	inherited := value(v.donor, key)
	own := value(v.heir, key)
	isEdited := !reflect.DeepEqual(own, value(v.heirDefault, key))
	notInherited := ownKeys
	if file == "etcd.yaml" {
		notInherited = ownEtcdKeys
	}
	switch inner := v.section(key); {
	case slices.Contains(listKeys, field), field == "buckets": // the template's replicas depend on the number of hosts
		return inherited
	case len(inner.donor) > 0:
		return slices.DeleteFunc(in.mergeSection(file, field+".", inner), func(item yaml.MapItem) bool { return item.Value == nil })
	case isEdited && !reflect.DeepEqual(own, inherited):
		in.notef("%s gets %s from the edited %s in the folder, not from %s", in.heir.Name, field, file, in.donor.Name)
		return own
	case !slices.Contains(notInherited, field) && !slices.Contains(addressKeys, field):
		return in.adoptFiles(key, inherited)
	case isEdited, reflect.DeepEqual(inherited, value(v.donorDefault, key)):
		return own
	case slices.Contains(addressKeys, field):
		if translated, ok := in.translate(inherited); ok {
			return translated
		}
	}
	in.notef("%s has its own %s in %s, which %s does not inherit", in.donor.Name, field, file, in.heir.Name)
	return own
}

// translate rewrites an address setting that a joining host inherits from a running machine. The
// setting is a HOST:PORT or a comma-separated list of URLs. Each address in it is handled as
// follows:
//
//   - The running machine's address becomes the joining host's address.
//   - A wildcard or loopback address is kept, since it works on any machine.
//   - Any other address can't be translated, and makes translate return false.
func (in *Inheritance) translate(addresses any) (translated any, ok bool) {
	text, isText := addresses.(string)
	if !isText {
		return addresses, true
	}
	parts := strings.Split(text, ",")
	for i, part := range parts {
		scheme, address := path.Split(part)
		host, port, err := net.SplitHostPort(address)
		switch ip := net.ParseIP(host); {
		case host == in.donor.Address:
			parts[i] = scheme + net.JoinHostPort(in.heir.Address, port)
		case err != nil, host != "" && host != "localhost" && !ip.IsUnspecified() && !ip.IsLoopback():
			return nil, false
		}
	}
	return strings.Join(parts, ","), true
}

// adoptFiles rewrites the file paths in a setting that a joining host inherits, so that they point
// to that host's own copies of the files. It searches nested lists and sections, and calls
// [Inheritance.adoptFile] for each path.
func (in *Inheritance) adoptFiles(key string, setting any) any {
	switch setting := setting.(type) {
	case []any:
		items := slices.Clone(setting)
		for i, item := range items {
			items[i] = in.adoptFiles(key, item)
		}
		return items
	case yaml.MapSlice:
		items := slices.Clone(setting)
		for i, item := range items {
			items[i].Value = in.adoptFiles(fmt.Sprint(item.Key), item.Value)
		}
		return items
	case string:
		if setting != "" && (key == "ca" || key == "certificate" || key == "key" || strings.HasSuffix(key, "file")) {
			return in.adoptFile(setting)
		}
	}
	return setting
}

// adoptFile arranges for a file on the running machine to be copied to the joining host, by adding
// it to in.Files. It returns the file's path on the joining host, relative to /etc/shearpin.
func (in *Inheritance) adoptFile(name string) string {
	const home = "/etc/shearpin/"
	absolute := path.Clean(name)
	if !path.IsAbs(name) {
		absolute = path.Join(home, name)
	}
	local, isInside := strings.CutPrefix(absolute, home)
	if !isInside {
		// Install the file below /etc/shearpin anyway. Its path comes from another machine's
		// configuration, which must not be able to make root write to arbitrary places. A relative
		// path also lets us check the configuration in a temporary folder.
		local = "inherited" + absolute
		in.notef("%s gets the file %s from %s, saved as %s", in.heir.Name, absolute, in.donor.Name, home+local)
	}
	// Don't copy the files that the joining host gets anyway: the CAs, and its own keys and
	// certificates.
	issued := slices.Concat(in.cluster.KeyPairs(in.heir), []string{"ca", "etcd-ca"})
	if !slices.ContainsFunc(issued, func(pair string) bool { return local == pair+".pem" || local == pair+".key" }) {
		in.Files[name] = local
	}
	return local
}

func (in *Inheritance) notef(format string, args ...any) {
	in.Notes = append(in.Notes, printable.Line(fmt.Sprintf(format, args...)))
}
