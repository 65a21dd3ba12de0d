package config

import (
	"crypto/tls"
	"fmt"
	"log/slog"

	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// Monitoring is where an agent serves /healthz and /metrics.
type Monitoring struct {
	Listen string `yaml:"listen"`
	// TokenFile has the token that /metrics requires. Without it, anyone who can reach Listen may
	// read the metrics.
	TokenFile string      `yaml:"token_file"`
	TLS       *ControlTLS `yaml:"tls"`
	// Anywhere lifts the rule that Listen must be a loopback address unless both TokenFile and TLS
	// are set.
	Anywhere bool `yaml:"anywhere"`
}

// Remote reports whether the monitoring endpoint may accept connections from other machines. That
// takes either a token together with TLS, or the Anywhere setting.
func (m Monitoring) Remote() bool { return m.Anywhere || (m.TokenFile != "" && m.TLS != nil) }

func (m Monitoring) check(ck *checker) {
	if m.Listen == "" {
		if m != (Monitoring{}) {
			ck.errorf("monitoring.listen", "is missing")
		}
		return
	}
	ck.checkAddress("monitoring.listen", m.Listen)
	if !m.Remote() && !loopback.Is(m.Listen) {
		ck.errorf("monitoring.listen", "%q can be reached from other machines, which needs token_file and tls, or anywhere: true", m.Listen)
	}
	if t := m.TLS; t != nil && (t.Certificate == "" || t.Key == "") {
		ck.errorf("monitoring.tls", "needs both certificate and key")
	}
}

func (a *Agent) checkMonitoringFiles(ck *checker) {
	if file := a.Monitoring.TokenFile; file != "" {
		_, err := a.MonitoringToken()
		ck.noError("monitoring.token_file", err)
		ck.checkSecretFile("monitoring.token_file", file)
	}
	if t := a.Monitoring.TLS; t != nil {
		ck.certificate("monitoring.tls", t.Certificate, t.Key)
	}
}

// MonitoringToken reads the token that /metrics requires. It returns "" if there is none.
func (a *Agent) MonitoringToken() (string, error) {
	if a.Monitoring.TokenFile == "" {
		return "", nil
	}
	return ReadToken(a.Resolve(a.Monitoring.TokenFile))
}

// MonitoringTLS is like [Config.ControlTLS], for the agent's monitoring address.
func (a *Agent) MonitoringTLS(log *slog.Logger) (*tls.Config, error) {
	config, err := a.commonConfig().serverTLS(a.Monitoring.TLS, log)
	if err != nil {
		return nil, fmt.Errorf("tls: %w", err)
	}
	return config, nil
}
