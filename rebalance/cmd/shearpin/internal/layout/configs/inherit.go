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

// Operators edit configurations on the machines, so neither the templates nor any folder reflect a
// running cluster's settings. A host that joins, the heir, therefore starts from the configuration
// files of a running machine, the donor. Keys that this release doesn't know are inherited too.

// ownKeys describe one machine, and are not inherited.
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

// listKeys are the keys whose values come from the cluster's description: see [Relist].
var listKeys = []string{"nodes", "managers", "etcd.endpoints", initialCluster, initialState}

// Inheritance builds the configurations of a host that joins a running cluster.
type Inheritance struct {
	// Files lists the files that inherited settings refer to. It maps each file's path on the donor
	// to its path in the heir's /etc/shearpin.
	Files map[string]string
	// Notes tell the operator where the heir differs from the donor.
	Notes []string

	cluster     *layout.Cluster
	donor, heir layout.Host
}

// NewInheritance returns the Inheritance for heir. agent is the donor's agent.yaml, which
// identifies the donor.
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

// Merge returns the content of the heir's configuration file called name. inherited is the donor's
// version of the file. own is the version in the heir's folder, in which the operator may have
// changed settings for this machine.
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

// firstLine returns the comment in which a template names its host.
func firstLine(text []byte) []byte { return text[:bytes.IndexByte(text, '\n')+1] }

// versions holds four versions of one configuration section: the actual and the template version,
// for both the donor and the heir.
type versions struct{ donor, donorDefault, heir, heirDefault yaml.MapSlice }

func (v versions) section(key string) versions {
	of := func(keys yaml.MapSlice) yaml.MapSlice {
		inner, _ := value(keys, key).(yaml.MapSlice)
		return inner
	}
	return versions{of(v.donor), of(v.donorDefault), of(v.heir), of(v.heirDefault)}
}

// mergeSection returns the heir's value for each key, or nil for a key that it must not have.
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

// translate replaces the donor's address with the heir's, in a HOST:PORT or a list of URLs. It
// fails for any other machine-specific address.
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

// adoptFiles adds the files that setting names to in.Files, and returns the setting
// with the heir's paths.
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

// adoptFile returns the heir's path for one of the donor's files. A file from outside /etc/shearpin
// is placed inside that directory, so that the configuration can be checked before anything is
// installed, and a donor can't make root write to other places.
func (in *Inheritance) adoptFile(name string) string {
	const home = "/etc/shearpin/"
	absolute := path.Clean(name)
	if !path.IsAbs(name) {
		absolute = path.Join(home, name)
	}
	local, isInside := strings.CutPrefix(absolute, home)
	if !isInside {
		local = "inherited" + absolute
		in.notef("%s gets the file %s from %s, saved as %s", in.heir.Name, absolute, in.donor.Name, home+local)
	}
	issued := slices.Concat(in.cluster.KeyPairs(in.heir), []string{"ca", "etcd-ca"})
	if !slices.ContainsFunc(issued, func(pair string) bool { return local == pair+".pem" || local == pair+".key" }) {
		in.Files[name] = local
	}
	return local
}

func (in *Inheritance) notef(format string, args ...any) {
	in.Notes = append(in.Notes, printable.Line(fmt.Sprintf(format, args...)))
}
