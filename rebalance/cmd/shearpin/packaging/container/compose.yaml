# A trial cluster: a manager and two embedded nodes, for clients inside and outside its network. In this folder:
#
#   export SHEARPIN_PASSWORD=…
#   docker compose up --build --wait
#   docker compose exec manager shearpin status
#   shearpin set orders greeting hello --node 127.0.0.1:11210 --user admin
name: shearpin

x-shearpin: &shearpin
  image: shearpin
  pull_policy: never
  environment:
    SHEARPIN_PASSWORD: ${SHEARPIN_PASSWORD:?choose a password for the user admin}
    SHEARPIN_CONTROL: /var/lib/shearpin/shearpin.sock
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

services:
  n0:
    <<: *shearpin
    command: [kvnode, --name, n0, --listen, "0.0.0.0:11210", --user, admin, --data, data]
    ports: ["127.0.0.1:11210:11210"]
    volumes: ["n0:/var/lib/shearpin"]
  n1:
    <<: *shearpin
    command: [kvnode, --name, n1, --listen, "0.0.0.0:11210", --user, admin, --data, data]
    ports: ["127.0.0.1:11212:11210"]
    volumes: ["n1:/var/lib/shearpin"]
  manager:
    <<: *shearpin
    build: {context: ../../../../.., dockerfile: rebalance/cmd/shearpin/packaging/container/Containerfile}
    ports: ["127.0.0.1:8091:8091"]
    volumes: ["manager:/var/lib/shearpin", "./cluster.yaml:/etc/shearpin/cluster.yaml:ro"]
    stop_grace_period: 30s # it stops a running rebalance first
    healthcheck: {test: [CMD, shearpin, wait, --healthy, --timeout, 5s], interval: 5s}

volumes: {n0: {}, n1: {}, manager: {}}
