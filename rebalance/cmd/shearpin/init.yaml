# The configuration of a Shearpin manager. Paths are relative to this file. To use a key that is commented out, remove its #.
#
#   shearpin serve --check    finds mistakes, and starts nothing
#   shearpin reload           applies changes to a running manager

{{if .Nodes -}}
# The KV nodes. They must be running, and no other manager may control them. Replicas go to other groups than their active.
nodes:
{{- range .Nodes}}
  - {name: {{quote .Name}}, addr: {{quote .Addr}}{{with .Agent}}, agent: {{quote .}}{{end}}{{with .Group}}, group: {{quote .}}{{end}}}
{{- end}}
{{- else -}}
# The KV nodes. These are embedded ones, for a trial. Start each in a shell of its own:
#
#   shearpin kvnode --name n0 --listen 127.0.0.1:11210 --data n0
#   shearpin kvnode --name n1 --listen 127.0.0.1:11212 --data n1
#   shearpin kvnode --name n2 --listen 127.0.0.1:11214 --data n2
nodes:
  - {name: n0, addr: "127.0.0.1:11210"}
  - {name: n1, addr: "127.0.0.1:11212"}
  - {name: n2, addr: "127.0.0.1:11214"}
{{- end}}

# The manager's user on every node. Without it, the manager doesn't log in.
#credentials:
#  user: "@ns_server" # engines refuse the streams of other users when a bucket is nearly full
#  password_file: password

# Encrypts the connections to the nodes. Their addresses must then have the port for TLS.
#tls:
#  ca: ca.pem

{{if .Peers -}}
# Encrypts the connections to the agents. shearpin certificates peers --manager m1 --agent NAME... makes these files.
peer_tls: {ca: peers/ca.pem, certificate: peers/manager-m1.pem, key: peers/manager-m1.key}

{{end -}}
{{if .Heals -}}
# Fails over nodes that stay down if that is safe, rebuilds their replicas, and adds the nodes back when they work again.
# shearpin auto-failover changes it at any time.
auto_failover:
  mode: "on" # or watch, or off
  after: 15s
  max_nodes: {{.MaxNodes}} # until the buckets have all their replicas again
  rebuild_after: 1s # with one replica, durable writes wait for the rebuild
  add_back_after: 30s
  hand_over: true # a node's actives move away before its engine is stopped cleanly
  disk_period: 2m # how long a disk may fail or hang before its node is failed over

{{end -}}
# Buckets are created if they are missing. To change one later, use shearpin buckets edit.
buckets:
  - name: {{quote .Bucket}}
{{.Settings}}

# Compares the documents of all copies once a week, in the background.
verify_interval: 168h

# Has the maps and reports. shearpin store backup saves it.
store: {{if .System}}/var/lib/shearpin/{{end}}shearpin.db

control:
  # For commands on this machine. Only its owner and root can use it.
  socket: {{if .System}}/run/shearpin/{{end}}shearpin.sock
  # For the page at http://127.0.0.1:8092, and for programs. Other machines may only reach it with tls.
  listen: 127.0.0.1:8092
  token_file: admin.token
  #tls: {certificate: control.pem, key: control.key}
  #tokens:
  #  - {name: prometheus, role: read, file: prometheus.token}

# Where client libraries on other machines reach the manager.
#management:
#  listen: manager.example.com:8091

# Starts a failed rebalance again.
retry: {enabled: true, after: 1m, max_attempts: 3}

# Slows rebalances down, for the sake of clients. shearpin throttle changes it at any time.
#throttle: {bytes_per_second: 200MiB}
