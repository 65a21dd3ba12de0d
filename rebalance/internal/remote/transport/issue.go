package transport

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/filelock"
)

// Pairs specifies the certificate and key pairs that [Issue] creates.
type Pairs struct {
	// Managers and Agents list the names to issue certificates for. An agent's name is that of its
	// node. A manager's name is only used in file names, because all managers have the same
	// identity.
	Managers, Agents []string
	// Servers asks for ordinary TLS server certificates, which don't identify a manager or an
	// agent. It maps the file name of each certificate to the host names and addresses that it is
	// valid for.
	Servers map[string][]string
	// Mutual makes the certificates in Servers valid as client certificates too.
	Mutual bool
	// Valid is how long the certificates are valid, but never longer than the CA.
	Valid time.Duration
	// Renew replaces existing certificates with new ones for the same keys, which doesn't need the
	// key files. If Renew is false, existing certificates are kept.
	Renew bool
}

// authorityLifetime is how long the CA is valid.
const authorityLifetime = 10 * 365 * 24 * time.Hour

// Issue creates certificates in a folder: ca.pem, and for each manager and agent a pair such as
// agent-n1.pem and agent-n1.key. The CA is created if there is none. ca.key is only needed to issue
// certificates: don't copy it to managers or agents. Keys are never replaced. Issue returns the
// files that it wrote, even if it fails.
func Issue(dir string, pairs Pairs) (written []string, err error) {
	i := &issuer{dir: dir, now: time.Now(), pairs: pairs}
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	err = filelock.InFolder(dir, i.issueAll) // or two commands might each create a CA
	return i.written, err
}

func (i *issuer) issueAll() (err error) {
	if err := i.open(); err != nil {
		return err
	}
	pairs := i.pairs
	for _, name := range pairs.Managers {
		err = errors.Join(err, i.issuePeer("manager-", name, Manager, x509.ExtKeyUsageClientAuth))
	}
	for _, name := range pairs.Agents {
		err = errors.Join(err, i.issuePeer("agent-", name, Agent(name), x509.ExtKeyUsageServerAuth))
	}
	for _, name := range slices.Sorted(maps.Keys(pairs.Servers)) {
		err = errors.Join(err, i.issueServer(name, pairs.Servers[name]))
	}
	return err
}

// issuer issues certificates with a CA that is stored in a folder.
type issuer struct {
	dir   string
	now   time.Time
	pairs Pairs

	authority *x509.Certificate
	key       crypto.Signer

	written []string
}

func (i *issuer) certificatePath(name string) string { return filepath.Join(i.dir, name+".pem") }
func (i *issuer) keyPath(name string) string         { return filepath.Join(i.dir, name+".key") }

// open reads the CA, and creates it if there is none.
func (i *issuer) open() error {
	path, keyPath := i.certificatePath("ca"), i.keyPath("ca")
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := i.createAuthority(); err != nil {
			return err
		}
	}
	pair, err := tls.LoadX509KeyPair(path, keyPath)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: issuing certificates needs the private key of %s", err, path)
	} else if err != nil {
		return fmt.Errorf("%s, %s: %w", path, keyPath, err)
	}
	var signs bool
	if i.key, signs = pair.PrivateKey.(crypto.Signer); !signs || !pair.Leaf.IsCA {
		return fmt.Errorf("%s is not a certificate authority", path)
	}
	i.authority = pair.Leaf
	if i.now.After(i.authority.NotAfter) {
		return fmt.Errorf("%s expired on %s", path, i.authority.NotAfter.Format(time.DateOnly))
	}
	return nil
}

// createAuthority creates the CA.
func (i *issuer) createAuthority() error {
	key, err := i.privateKey("ca")
	if err != nil {
		return err
	}
	template := &x509.Certificate{
		// Give each CA a unique name by adding a random serial number. A CA and its replacement are
		// trusted together for a while, and some clients keep only one CA for each name.
		Subject:   pkix.Name{CommonName: "shearpin managers and agents", SerialNumber: rand.Text()},
		NotBefore: i.now.Add(-clocks.CertificateSkew), NotAfter: i.now.Add(authorityLifetime),
		KeyUsage: x509.KeyUsageCertSign, BasicConstraintsValid: true, IsCA: true, MaxPathLenZero: true,
	}
	i.authority, i.key = template, key
	return i.sign("ca", template, key.Public())
}

func (i *issuer) issuePeer(kind, name string, id Identity, usage x509.ExtKeyUsage) error {
	uri, err := url.Parse(string(id))
	if err != nil {
		return err
	}
	return i.issue(kind+url.PathEscape(name), &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, URIs: []*url.URL{uri}, ExtKeyUsage: []x509.ExtKeyUsage{usage},
	})
}

func (i *issuer) issueServer(name string, hosts []string) error {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	if i.pairs.Mutual {
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageClientAuth)
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	return i.issue(url.PathEscape(name), template)
}

// issue creates a certificate and its key, or renews an existing certificate with the same key. It
// fills in the remaining fields of template.
func (i *issuer) issue(file string, template *x509.Certificate) error {
	template.NotBefore, template.NotAfter = i.now.Add(-clocks.CertificateSkew), i.now.Add(i.pairs.Valid)
	template.KeyUsage, template.BasicConstraintsValid = x509.KeyUsageDigitalSignature, true
	if template.NotAfter.After(i.authority.NotAfter) {
		template.NotAfter = i.authority.NotAfter
	}
	old, err := readCertificate(i.certificatePath(file))
	switch {
	case err == nil && i.pairs.Renew:
		return i.sign(file, template, old.PublicKey)
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	key, err := i.privateKey(file)
	if err != nil {
		return err
	}
	return i.sign(file, template, key.Public())
}

func readCertificate(path string) (*x509.Certificate, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, fmt.Errorf("%s contains no certificate", path)
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return certificate, nil
}

// privateKey creates a key, or reads the one that an interrupted run has left.
func (i *issuer) privateKey(name string) (crypto.Signer, error) {
	path := i.keyPath(name)
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return readKey(path)
	} else if err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, errors.Join(err, file.Close(), os.Remove(path))
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err == nil {
		err = pem.Encode(file, &pem.Block{Type: "PRIVATE KEY", Bytes: secret})
	}
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
		return nil, errors.Join(err, os.Remove(path))
	}
	i.written = append(i.written, path)
	return key, nil
}

func readKey(path string) (crypto.Signer, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if block, _ := pem.Decode(text); block != nil {
		if key, err := x509.ParsePKCS8PrivateKey(block.Bytes); err == nil {
			if signer, ok := key.(crypto.Signer); ok {
				return signer, nil
			}
		}
	}
	return nil, fmt.Errorf("%s is not a usable private key", path)
}

// sign writes a certificate atomically: readers see either the old one or the new one.
func (i *issuer) sign(name string, template *x509.Certificate, key crypto.PublicKey) error {
	signed, err := x509.CreateCertificate(rand.Reader, template, i.authority, key, i.key)
	if err != nil {
		return err
	}
	path := i.certificatePath(name)
	if err := atomicfile.Replace(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed}),
		0o644, atomicfile.IgnoreUmask); err != nil {
		return err
	}
	i.written = append(i.written, path)
	return nil
}
