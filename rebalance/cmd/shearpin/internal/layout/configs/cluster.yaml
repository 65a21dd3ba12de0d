# The manager on {{.Host.Name}}. Paths are relative to this file. shearpin serve --check finds mistakes.

{{if .Several}}# Nodes and buckets only count for a new cluster. After that, use the commands.
{{end -}}
nodes:
{{- range .Cluster.Hosts}}
  - {name: {{quote .Name}}, addr: {{at . $.Engine | quote}}{{with $.Cluster.SystemPort}}, system_port: {{.}}{{end}}, agent: {{at . $.Agent | quote}}{{with .Group}}, group: {{quote .}}{{end}}}
{{- end}}
buckets:
  - name: {{quote .Cluster.Bucket}}
{{.Cluster.BucketSettings.YAML (len .Cluster.Hosts)}}

credentials: {user: {{quote .Cluster.User}}, password_file: password}
tls: {ca: ca.pem}
peer_tls: {ca: ca.pem, certificate: manager.pem, key: manager.key}

{{if .Cluster.AddsBack -}}
# Fails over nodes that stay down if that is safe, rebuilds their replicas, and adds the nodes back when they work again.
auto_failover: {mode: "on", after: 15s{{if gt .Cluster.MaxNodes 1}}, max_nodes: {{.Cluster.MaxNodes}}{{end}}{{if .Cluster.WatchesDisks}}, disk_period: 2m{{end}}, rebuild_after: 1s, add_back_after: 30s{{if .Cluster.HandsOver}}, hand_over: true{{end}}}
{{- else -}}
# Fails over nodes that stay down if that is safe, and then rebuilds their replicas.
auto_failover: {mode: "on", after: 2m}
{{- end}}

{{if .Cluster.Retries -}}
# Starts a failed rebalance again.
retry: {enabled: true, after: 1m, max_attempts: 3}

{{end -}}
# Compares the documents of all copies once a week, in the background.
verify_interval: 168h

{{if .Several -}}
etcd:
  endpoints:
{{- range .Managers}}
    - "https://{{at . 2379}}"
{{- end}}
  prefix: /shearpin
  ca: etcd-ca.pem
  certificate: etcd.pem
  key: etcd.key
managers:
{{- range .Managers}}
  - "https://{{at . $.Control}}"
{{- end}}
{{- else -}}
store: /var/lib/shearpin/shearpin.db
{{- end}}

# For commands, the page and Prometheus.
control:
  socket: /run/shearpin/shearpin.sock
  listen: {{everywhere .Control | quote}}
  token_file: admin.token
  tokens: [{name: prometheus, role: read, file: read.token}]
  tls: {certificate: control.pem, key: control.key}

# For SDKs.
management:
  listen: {{everywhere .Management | quote}}
  advertise: {{at .Host .Management | quote}}
  certificate: control.pem
  key: control.key
