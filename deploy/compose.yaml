# Three nodes on one machine, without certificates. The dashboard is at http://127.0.0.1:8101/.
#   (umask 077; printf 'TUMEN_COOKIE=%s\nTUMEN_HTTP_TOKEN=%s\n' $(openssl rand -hex 32) $(openssl rand -hex 32) > deploy/.env)
#   docker compose -f deploy/compose.yaml up --wait
# Compose reads the secrets from deploy/.env, so they work in every terminal. Git and the image build ignore that file.
name: tumen

x-node: &node
  build: { context: .., dockerfile: deploy/Dockerfile }
  restart: unless-stopped
  stop_grace_period: 20s
  healthcheck:
    test: [CMD, tumen, ready, --timeout, 3s]
    interval: 2s
    timeout: 5s
    # Reading a large data directory may take minutes.
    start_period: 10m
  environment: &environment
    TUMEN_COOKIE: ${TUMEN_COOKIE:?create deploy/.env as the first lines of compose.yaml show}
    TUMEN_HTTP_TOKEN: ${TUMEN_HTTP_TOKEN:?create deploy/.env as the first lines of compose.yaml show}
    # The HTTP ports are published on loopback only, so the token stays on this machine.
    TUMEN_HTTP_TLS: optional
    TUMEN_LISTEN: ":7100"
    TUMEN_HTTP_ADDR: ":8080"
    TUMEN_JOIN: node-1:7100,node-2:7100,node-3:7100
    TUMEN_REBALANCE_CHILDREN_AFTER: 25s
    TUMEN_BOOTSTRAP_EXPECT: "3"

services:
  node-1:
    <<: *node
    environment: { <<: *environment, TUMEN_NAME: node-1, TUMEN_ADVERTISE: "node-1:7100" }
    ports: ["127.0.0.1:8101:8080"]
    volumes: ["node-1:/var/lib/tumen"]
  node-2:
    <<: *node
    environment: { <<: *environment, TUMEN_NAME: node-2, TUMEN_ADVERTISE: "node-2:7100" }
    ports: ["127.0.0.1:8102:8080"]
    volumes: ["node-2:/var/lib/tumen"]
  node-3:
    <<: *node
    environment: { <<: *environment, TUMEN_NAME: node-3, TUMEN_ADVERTISE: "node-3:7100" }
    ports: ["127.0.0.1:8103:8080"]
    volumes: ["node-3:/var/lib/tumen"]

volumes:
  node-1:
  node-2:
  node-3:
