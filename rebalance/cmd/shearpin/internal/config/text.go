package config

import (
	"io"
	"log/slog"
	"strings"
	"time"

	"github.com/goccy/go-yaml"
)

// Write writes the configuration as a file again, without comments, defaults and the password.
func (c *Config) Write(w io.Writer) error {
	public := *c
	if c.Credentials != nil {
		login := *c.Credentials
		public.Credentials = &login
		if login.Password != "" {
			login.Password = "(hidden)"
		}
	}
	text, err := yaml.MarshalWithOptions(public, yaml.OmitZero())
	if err == nil {
		_, err = w.Write(text)
	}
	return err
}

// MarshalYAML writes the duration in the form that the file uses.
func (d Duration) MarshalYAML() (any, error) { return time.Duration(d).String(), nil }

// MarshalYAML writes the level in the form that the file uses.
func (l Level) MarshalYAML() (any, error) { return strings.ToLower(slog.Level(l).String()), nil }

// Secrets returns all passwords and tokens of the configuration that can be read.
func (c *Config) Secrets() (secrets []string) {
	if login, err := c.login(); err == nil && login.Password != "" {
		secrets = append(secrets, login.Password)
	}
	if c.Etcd != nil {
		if password, err := ReadSecret(c.Resolve(c.Etcd.PasswordFile)); err == nil {
			secrets = append(secrets, password)
		}
	}
	for _, t := range c.Control.AllTokens() {
		if token, err := ReadToken(c.Resolve(t.File)); err == nil {
			secrets = append(secrets, token)
		}
	}
	return secrets
}
