# Three members that elect their primary. From the root of the repository:
#
#   docker compose -f docs/deploy/compose.yaml up -d
#
# Applications join this network, and use kevy-a:6004, kevy-b:6004 and kevy-c:6004 as Sentinels of the service "mymaster".
# No port is published: kevy has no authentication, and the names that it gives to clients resolve only here.
name: kevy

x-member: &member
  build:
    context: ../..
    dockerfile: docs/deploy/Dockerfile
  restart: unless-stopped
  # A stop can take 60 s to hand over the only whole copy, and about 40 s more to write the log to a slow disk.
  stop_grace_period: 120s

x-settings: &settings
  KEVY_BIND: 0.0.0.0
  KEVY_PORT: "6004"
  KEVY_DIR: /data
  KEVY_THREADS: "2"
  KEVY_CLUSTER_PEERS: a@kevy-a:6204:6004,b@kevy-b:6204:6004,c@kevy-c:6204:6004
  KEVY_REPLICATION_LISTEN_PORT_BASE: "16004"
  KEVY_METRICS_LISTEN: 0.0.0.0:9121

services:
  kevy-a:
    <<: *member
    environment:
      <<: *settings
      KEVY_CLUSTER_NODE_ID: a
    volumes: ["a:/data"]
  kevy-b:
    <<: *member
    environment:
      <<: *settings
      KEVY_CLUSTER_NODE_ID: b
    volumes: ["b:/data"]
  kevy-c:
    <<: *member
    environment:
      <<: *settings
      KEVY_CLUSTER_NODE_ID: c
    volumes: ["c:/data"]

volumes:
  a:
  b:
  c:
