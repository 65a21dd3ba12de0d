# The agent of node n1, on that node's machine: shearpin agent --config agent.yaml
#
# Paths are relative to this file. The manager's cluster.yaml says where the agent is:
#
#   nodes:
#     - {name: n1, addr: 10.0.0.1:11210, agent: 10.0.0.1:11299}
#   peer_tls: {ca: ca.pem, certificate: manager-m1.pem, key: manager-m1.key}
node: n1
engine: 127.0.0.1:11210 # the node's KV service, seen from here

# The agent's user, on its own node and on those from which it replicates.
credentials:
  user: "@ns_server" # engines refuse the streams of other users when a bucket is nearly full
  password_file: secrets/password

# Where managers reach the agent. shearpin certificates makes the files.
listen: 10.0.0.1:11299
peer_tls:
  ca: ca.pem
  certificate: agent-n1.pem
  key: agent-n1.key

# Remembers which manager leads.
state: /var/lib/shearpin-agent/agent.state

# /healthz and /metrics.
monitoring:
  listen: 127.0.0.1:11298
