# Couchbase KV processes (memcached) on four machines in two racks. They must be running and know the manager's user. No other
# manager may control them.
nodes:
  - name: kv1.example.com
    addr: kv1.example.com:11207 # 11207 is KV over TLS
    group: rack-a
  - name: kv2.example.com
    addr: kv2.example.com:11207
    group: rack-a
  - name: kv3.example.com
    addr: kv3.example.com:11207
    group: rack-b
  - name: kv4.example.com
    addr: kv4.example.com:11207
    group: rack-b

credentials:
  user: "@ns_server" # engines refuse the streams of other users when a bucket is nearly full
  password_file: secrets/password # or password_env: NAME

# Leave the section out for plain TCP.
tls:
  ca: tls/ca.pem
  certificate: tls/manager.pem # for nodes that require one
  key: tls/manager.key

# Default: all, the strongest first.
mechanisms: [SCRAM-SHA512, SCRAM-SHA256]

store: /var/lib/shearpin/store.db

buckets:
  - name: orders
    vbuckets: 1024
    replicas: 1
    quota: 2GiB # memory on each node
    directory: /opt/couchbase/var/lib/couchbase/data/orders # on each node

connections: 1 # DCP connections per pair of nodes and bucket
janitor_interval: 5s

# Start a failed rebalance again.
retry:
  enabled: true
  after: 5m
  max_attempts: 2

# Limits for rebalances, which shearpin throttle can change.
throttle:
  bytes_per_second: 200MiB

limits:
  stop: 8s
  move:
    backfill: 2m
    persistence: 2m

# A socket for its owner, and an address for programs with the token.
control:
  socket: /run/shearpin/control.sock
  listen: 127.0.0.1:7070
  token_file: secrets/token

log:
  level: info
  format: json
