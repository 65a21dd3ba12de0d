# For compose.yaml. The external addresses are the ports that it publishes.
nodes:
  - {name: n0, addr: "n0:11210", external: "127.0.0.1:11210"}
  - {name: n1, addr: "n1:11210", external: "127.0.0.1:11212"}
credentials: {user: admin, password_env: SHEARPIN_PASSWORD}
management: {listen: "0.0.0.0:8091", advertise: "manager:8091", external: "127.0.0.1:8091"}
buckets: [{name: orders, vbuckets: 128}]
store: /var/lib/shearpin/shearpin.db
control: {socket: /var/lib/shearpin/shearpin.sock}
