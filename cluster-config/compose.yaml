# Three nodes on one machine, without TLS or authentication. The ports are published on loopback only.
name: laneway

x-node: &node
  build:
    context: ..
    dockerfile: cluster-config/Dockerfile
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # A node sizes itself by this limit. The default is none, because existing volumes may need any size.
  # See "Memory" in docs/deployment.md.
  mem_limit: ${NODE_MEMORY:-0}
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, laneway, ctl, ready, --node]
    interval: 10s
    start_period: 1m

x-environment: &environment
  LANEWAY_NODES: 1=node-1:7632,2=node-2:7632,3=node-3:7632
  LANEWAY_PEER_LISTEN: 0.0.0.0:7632
  # Turn this off after the first start, so that nodes without their volumes form no new, empty cluster.
  LANEWAY_BOOTSTRAP: "true"

services:
  node-1:
    <<: *node
    environment:
      <<: *environment
      LANEWAY_NODE: "1"
    ports: ["127.0.0.1:6632:6632"]
    volumes: ["node-1:/var/lib/laneway"]
  node-2:
    <<: *node
    environment:
      <<: *environment
      LANEWAY_NODE: "2"
    ports: ["127.0.0.1:6633:6632"]
    volumes: ["node-2:/var/lib/laneway"]
  node-3:
    <<: *node
    environment:
      <<: *environment
      LANEWAY_NODE: "3"
    ports: ["127.0.0.1:6634:6632"]
    volumes: ["node-3:/var/lib/laneway"]

volumes:
  node-1:
  node-2:
  node-3:
