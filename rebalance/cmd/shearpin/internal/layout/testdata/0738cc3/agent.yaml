# The engine and the agent of n0. Paths are relative to this file. shearpin agent --check finds mistakes.

node: "n0"
engine: "10.0.0.1:11207"
listen: "0.0.0.0:11220"
state: /var/lib/shearpin-agent/agent.state

credentials: {user: "@shearpin", password_file: password}
tls: {ca: ca.pem}
peer_tls: {ca: ca.pem, certificate: agent.pem, key: agent.key}

# The engine, which shearpin engine runs.
daemon:
  command: "/opt/couchbase/bin/memcached"
  folder: /var/lib/shearpin-engine
  listen: "0.0.0.0:11207"
  certificate: engine.pem
  key: engine.key

# For Prometheus on this machine.
monitoring: {listen: "127.0.0.1:8093"}
