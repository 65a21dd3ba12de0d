package kv

import (
	"crypto/tls"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPreconditionsOfADownload(t *testing.T) {
	login, files := Credentials{User: "manager", Password: "secret"}, TLSPaths{CA: "ca.pem", Certificate: "n0.pem", Key: "n0.key"}
	assert.NoError(t, (&Endpoint{}).checkDownload())
	assert.ErrorContains(t, (&Endpoint{Credentials: login}).checkDownload(), "contains a password")
	assert.NoError(t, (&Endpoint{Credentials: login, AllowPlainAuth: true}).checkDownload())
	assert.ErrorContains(t, (&Endpoint{Credentials: login, TLS: &tls.Config{}}).checkDownload(), "needs certificates")
	assert.NoError(t, (&Endpoint{Credentials: login, TLS: &tls.Config{}, EngineTLS: files}).checkDownload())

	refused := &Client{noDownload: assert.AnError} // it has no connection to send anything on
	assert.ErrorIs(t, refused.DownloadSnapshot(t.Context(), 0, Endpoint{Addr: "n0:11210", Credentials: login}), assert.AnError)
}

func TestSendingPasswordBetweenEnginesRequiresOptIn(t *testing.T) {
	mechanism, err := (&Endpoint{Mechanisms: []Mechanism{Plain, ScramSHA256}, AllowPlainAuth: true}).downloadMechanism()
	assert.NoError(t, err)
	assert.Equal(t, ScramSHA256, mechanism)
	_, err = (&Endpoint{Mechanisms: []Mechanism{Plain}, TLS: &tls.Config{}}).downloadMechanism()
	assert.ErrorIs(t, err, ErrPlainRefused)
}
