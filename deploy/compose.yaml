# Three nodes on one machine, each with a certificate of its own.
#
#   TIDEWATER_PASSWORD=secret docker compose -f deploy/compose.yaml up --build -d
#   redis-cli -p 7001 -a secret set a 1
#   docker compose -f deploy/compose.yaml run --rm client status
#   docker compose -f deploy/compose.yaml kill -s KILL n2        then: start n2
#
# Cluster-aware clients are given the addresses of the compose network (n1:7001 ...), so run them inside it. Other
# clients can use the published ports; any node serves any key.

name: tidewater

x-node: &node
  image: tidewater
  # The service `tls` builds the image. A registry may have an unrelated one of that name.
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  depends_on:
    tls:
      condition: service_completed_successfully
  configs:
    - source: node
      target: /etc/tidewater/node.toml
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536

x-environment: &environment
  TIDEWATER_RESP__PASSWORDS: ${TIDEWATER_PASSWORD:?choose a password without commas for Redis clients}

services:
  # Creates the authority and the certificates once. The authority's key stays in a volume that no node mounts.
  tls:
    image: tidewater
    pull_policy: never
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    user: root
    network_mode: none
    healthcheck:
      disable: true
    entrypoint: ["sh", "-euc"]
    command:
      - |
        test -e /tls/ca/ca.key || tidewater tls init --dir /tls/ca --cluster compose
        for node in n1 n2 n3; do
          test -e /tls/$$node/$$node.key \
            || tidewater tls issue --dir /tls/ca --out /tls/$$node --name $$node --role node --host $$node --host localhost
        done
        test -e /tls/client/client.key \
          || tidewater tls issue --dir /tls/ca --out /tls/client --name client --role client
        chown -R 10001:10001 /tls/n1 /tls/n2 /tls/n3 /tls/client
    volumes:
      - tls-ca:/tls/ca
      - tls-n1:/tls/n1
      - tls-n2:/tls/n2
      - tls-n3:/tls/n3
      - tls-client:/tls/client

  n1:
    <<: *node
    hostname: n1
    environment:
      <<: *environment
      TIDEWATER_NAME: n1
      TIDEWATER_TLS__CERTIFICATE: /etc/tidewater/tls/n1.crt
      TIDEWATER_TLS__KEY: /etc/tidewater/tls/n1.key
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:8001:8001"]
    volumes: ["tls-n1:/etc/tidewater/tls:ro", "data-n1:/var/lib/tidewater"]

  n2:
    <<: *node
    hostname: n2
    environment:
      <<: *environment
      TIDEWATER_NAME: n2
      TIDEWATER_TLS__CERTIFICATE: /etc/tidewater/tls/n2.crt
      TIDEWATER_TLS__KEY: /etc/tidewater/tls/n2.key
    ports: ["127.0.0.1:7002:7001", "127.0.0.1:8002:8001"]
    volumes: ["tls-n2:/etc/tidewater/tls:ro", "data-n2:/var/lib/tidewater"]

  n3:
    <<: *node
    hostname: n3
    environment:
      <<: *environment
      TIDEWATER_NAME: n3
      TIDEWATER_TLS__CERTIFICATE: /etc/tidewater/tls/n3.crt
      TIDEWATER_TLS__KEY: /etc/tidewater/tls/n3.key
    ports: ["127.0.0.1:7003:7001", "127.0.0.1:8003:8001"]
    volumes: ["tls-n3:/etc/tidewater/tls:ro", "data-n3:/var/lib/tidewater"]

  # The command line, inside the network: docker compose run --rm client get a
  client:
    image: tidewater
    pull_policy: never
    profiles: [client]
    healthcheck:
      disable: true
    command: ["status"]
    environment:
      TIDEWATER_CONNECT: n1:9001,n2:9001,n3:9001
      TIDEWATER_TLS: /etc/tidewater/tls
    volumes: ["tls-client:/etc/tidewater/tls:ro"]

configs:
  # Compose refuses inline `content` in a read-only service, so this must be a file.
  node:
    file: ./compose.node.toml

volumes:
  tls-ca:
  tls-n1:
  tls-n2:
  tls-n3:
  tls-client:
  data-n1:
  data-n2:
  data-n3:
