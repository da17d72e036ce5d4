# A three-node cluster on one machine, for evaluation or as a template for three machines.
#
#   docker build -t mortarmq .
#   docker run --rm mortarmq hash-token admin --admin --json    # prints the token once, and its entry for use below
#   printf 'MORTARMQ_PEER_SECRET=%s\n' "$(openssl rand -hex 24)" >> ops/.env
#   printf "MORTARMQ_TOKENS='[%s]'\n" 'ENTRY FROM hash-token' >> ops/.env
#   docker compose -f ops/compose.yaml up --detach --wait
#
# To set a configuration key, add MORTARMQ_ plus its name in upper case to x-environment; see docs/reference/configuration.md.
# ops/.env only fills in the variables that this file names. In this file, write each $ of a password hash as $$.

name: mortarmq

x-environment: &environment
  MORTARMQ_PEERS: >-
    [{"id": 0, "peer": "node0:7189", "client": "node0:7188", "http": "node0:7191"},
     {"id": 1, "peer": "node1:7189", "client": "node1:7188", "http": "node1:7191"},
     {"id": 2, "peer": "node2:7189", "client": "node2:7188", "http": "node2:7191"}]
  MORTARMQ_PEER_SECRET: ${MORTARMQ_PEER_SECRET:?set a random secret of at least 16 characters, see the top of this file}
  MORTARMQ_TOKENS: ${MORTARMQ_TOKENS:?set the access tokens, see the top of this file}
  MORTARMQ_LISTEN_CLIENT: "0.0.0.0:7188"
  MORTARMQ_LISTEN_HTTP: "0.0.0.0:7191"
  MORTARMQ_LISTEN_AMQP: "0.0.0.0:5672"
  MORTARMQ_LISTEN_PEER: "0.0.0.0:7189"
  # The admin API requires a token, except for health checks. The ports below are published on loopback only.
  MORTARMQ_LISTEN_ADMIN: "0.0.0.0:7190"
  MORTARMQ_LOG_FORMAT: json

x-node: &node
  image: mortarmq
  restart: unless-stopped
  # On SIGTERM, a node transfers leadership and finishes the requests in flight.
  stop_signal: SIGTERM
  stop_grace_period: 60s
  healthcheck:
    test: ["CMD", "mortarmq", "broker", "ready", "--local"]
    interval: 5s
    timeout: 3s
    # A new cluster starts only when all of its nodes are up.
    start_period: 60s
  ulimits:
    nofile: 65536
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node0:
    <<: *node
    environment: { <<: *environment, MORTARMQ_NODE_ID: "0" }
    volumes: ["data0:/var/lib/mortarmq"]
    ports: ["127.0.0.1:7188:7188", "127.0.0.1:7190:7190", "127.0.0.1:7191:7191", "127.0.0.1:5682:5672"]
  node1:
    <<: *node
    environment: { <<: *environment, MORTARMQ_NODE_ID: "1" }
    volumes: ["data1:/var/lib/mortarmq"]
    ports: ["127.0.0.1:7288:7188", "127.0.0.1:7290:7190", "127.0.0.1:7291:7191", "127.0.0.1:5683:5672"]
  node2:
    <<: *node
    environment: { <<: *environment, MORTARMQ_NODE_ID: "2" }
    volumes: ["data2:/var/lib/mortarmq"]
    ports: ["127.0.0.1:7388:7188", "127.0.0.1:7390:7190", "127.0.0.1:7391:7191", "127.0.0.1:5684:5672"]

volumes:
  data0:
  data1:
  data2:
