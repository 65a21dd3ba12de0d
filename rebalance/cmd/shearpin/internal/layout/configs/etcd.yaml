# The member of etcd on {{.Host.Name}}, for etcd --config-file. Paths are relative to /etc/shearpin.

name: {{quote .Host.Name}}
data-dir: /var/lib/shearpin-etcd
initial-cluster: "{{range $i, $m := .Managers}}{{if $i}},{{end}}{{.Name}}=https://{{at . 2380}}{{end}}"
initial-advertise-peer-urls: "https://{{at .Host 2380}}"
listen-peer-urls: "https://{{everywhere 2380}}"
advertise-client-urls: "https://{{at .Host 2379}}"
listen-client-urls: "https://{{everywhere 2379}}"
client-transport-security: {trusted-ca-file: etcd-ca.pem, cert-file: etcd.pem, key-file: etcd.key, client-cert-auth: true}
peer-transport-security: {trusted-ca-file: etcd-ca.pem, cert-file: etcd.pem, key-file: etcd.key, client-cert-auth: true}
auto-compaction-mode: periodic
auto-compaction-retention: 10m
