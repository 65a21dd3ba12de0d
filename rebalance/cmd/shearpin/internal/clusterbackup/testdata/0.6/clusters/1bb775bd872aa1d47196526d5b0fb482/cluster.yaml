store: s.db
control: {socket: c.sock}
nodes:
  - {name: n0, addr: "127.0.0.1:27236"}
  - {name: n1, addr: "127.0.0.1:22463"}
