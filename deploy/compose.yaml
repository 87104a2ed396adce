# Three nodes on one machine, without TLS. The dashboard is at http://127.0.0.1:8101/.
#   export TUMEN_COOKIE=$(openssl rand -hex 32) TUMEN_HTTP_TOKEN=$(openssl rand -hex 32)
#   docker compose -f deploy/compose.yaml up
name: tumen

x-node: &node
  build: { context: .., dockerfile: deploy/Dockerfile }
  restart: unless-stopped
  stop_grace_period: 20s
  environment:
    TUMEN_COOKIE: ${TUMEN_COOKIE:?}
    TUMEN_HTTP_TOKEN: ${TUMEN_HTTP_TOKEN:?}
    TUMEN_LISTEN: ":7100"
    TUMEN_HTTP_ADDR: ":8080"
    TUMEN_JOIN: node-1:7100,node-2:7100,node-3:7100
    TUMEN_REBALANCE_CHILDREN_AFTER: 25s
    TUMEN_BOOTSTRAP_EXPECT: "3"
    TUMEN_MODE: sync

services:
  node-1:
    <<: *node
    command: node --name node-1 --advertise node-1:7100
    ports: ["127.0.0.1:8101:8080"]
    volumes: ["node-1:/var/lib/tumen"]
  node-2:
    <<: *node
    command: node --name node-2 --advertise node-2:7100
    ports: ["127.0.0.1:8102:8080"]
    volumes: ["node-2:/var/lib/tumen"]
  node-3:
    <<: *node
    command: node --name node-3 --advertise node-3:7100
    ports: ["127.0.0.1:8103:8080"]
    volumes: ["node-3:/var/lib/tumen"]

volumes:
  node-1:
  node-2:
  node-3:
