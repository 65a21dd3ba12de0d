# The manager on n0. Paths are relative to this file. shearpin serve --check finds mistakes.

# Nodes and buckets only count for a new cluster. After that, use the commands.
nodes:
  - {name: "n0", addr: "10.0.0.1:11207", agent: "10.0.0.1:11220"}
  - {name: "n1", addr: "10.0.0.2:11207", agent: "10.0.0.2:11220"}
  - {name: "n2", addr: "10.0.0.3:11207", agent: "10.0.0.3:11220"}
buckets:
  - name: "orders"
    vbuckets: 1024 # cannot be changed later
    replicas: 1 # 0 to 3; each needs another node
    quota: 256MiB # memory on each node

credentials: {user: "@shearpin", password_file: password}
tls: {ca: ca.pem}
peer_tls: {ca: ca.pem, certificate: manager.pem, key: manager.key}

# Fails over nodes that stay down if that is safe, and then rebuilds their replicas.
auto_failover: {mode: "on", after: 2m}

etcd:
  endpoints:
    - "https://10.0.0.1:2379"
    - "https://10.0.0.2:2379"
    - "https://10.0.0.3:2379"
  prefix: /shearpin
  ca: etcd-ca.pem
  certificate: etcd.pem
  key: etcd.key
managers:
  - "https://10.0.0.1:8092"
  - "https://10.0.0.2:8092"
  - "https://10.0.0.3:8092"

# For commands and the page.
control:
  socket: /run/shearpin/shearpin.sock
  listen: "0.0.0.0:8092"
  token_file: admin.token
  tls: {certificate: control.pem, key: control.key}

# For SDKs.
management:
  listen: "0.0.0.0:18091"
  advertise: "10.0.0.1:18091"
  certificate: control.pem
  key: control.key
