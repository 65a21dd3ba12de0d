package main

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strconv"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
)

// tlsFlags are the PEM files for TLS.
type tlsFlags struct {
	Certificate string `name:"tls-cert" placeholder:"FILE" help:"Accept only TLS, with the certificate in FILE."`
	Key         string `name:"tls-key" placeholder:"FILE" help:"The private key of --tls-cert."`
	CA          string `name:"tls-ca" placeholder:"FILE" help:"Require client certificates signed by a CA in FILE, in addition to --user."`
}

func (f *tlsFlags) validate() error {
	if err := cmp.Or(checkPath("--tls-cert", f.Certificate), checkPath("--tls-key", f.Key), checkPath("--tls-ca", f.CA)); err != nil {
		return err
	}
	switch {
	case (f.Certificate == "") != (f.Key == ""):
		return badFlag("--tls-cert", strconv.Quote(f.Certificate), "must be given together with --tls-key")
	case f.CA != "" && f.Certificate == "":
		return badFlag("--tls-ca", f.CA, "needs --tls-cert")
	}
	return nil
}

// maxPEM is the maximum size of a certificate or key file, in bytes.
const maxPEM = 1 << 20

func (f *tlsFlags) pair() (tls.Certificate, error) {
	certificate, certificateErr := textfile.Read(f.Certificate, maxPEM)
	key, keyErr := textfile.Read(f.Key, maxPEM)
	if err := cmp.Or(certificateErr, keyErr); err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(certificate, key)
}

// config returns the TLS configuration, or nil without --tls-cert.
func (f *tlsFlags) config() (*tls.Config, error) {
	if f.Certificate == "" {
		return nil, nil
	}
	certificate, err := f.pair()
	if err != nil {
		return nil, fmt.Errorf("--tls-cert, --tls-key: %w", err)
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{certificate}}
	if f.CA == "" {
		return config, nil
	}
	authorities, err := textfile.Read(f.CA, maxPEM)
	if err != nil {
		return nil, fmt.Errorf("--tls-ca: %w", err)
	}
	config.ClientAuth, config.ClientCAs = tls.RequireAndVerifyClientCert, x509.NewCertPool()
	if !config.ClientCAs.AppendCertsFromPEM(authorities) {
		return nil, badFlag("--tls-ca", f.CA, "contains no certificate")
	}
	return config, nil
}
