# The engine and the agent of {{.Host.Name}}. Paths are relative to this file. shearpin agent --check finds mistakes.

node: {{quote .Host.Name}}
engine: {{at .Host .Engine | quote}}
listen: {{everywhere .Agent | quote}}
state: /var/lib/shearpin-agent/agent.state

credentials: {user: {{quote .Cluster.User}}, password_file: password}
tls: {ca: ca.pem}
peer_tls: {ca: ca.pem, certificate: agent.pem, key: agent.key}

# The engine, which shearpin engine runs.
daemon:
  command: {{quote .Cluster.Daemon}}
  folder: /var/lib/shearpin-engine
  listen: {{everywhere .Engine | quote}}
{{- with .Cluster.SystemPort}}
  system: {{everywhere . | quote}}
{{- end}}
  certificate: engine.pem
  key: engine.key

# For Prometheus.
monitoring:
  listen: {{everywhere .Metrics | quote}}
  token_file: read.token
  tls: {certificate: engine.pem, key: engine.key}
