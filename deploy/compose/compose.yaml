# From `lnnode render compose`. Set BITCOIND_USER and BITCOIND_PASSWORD in .env.
# The first start creates a seed in the volume `data`. Back it up: `docker compose down --volumes` deletes it.
# Commands: docker compose exec backend lnnode info
# For a public node: docker compose exec backend lnnode config set announce_addresses HOST:9735
name: lnnode

x-process: &process
  image: "localhost/lnnode"
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {nofile: 65536, core: 0}
  healthcheck:
    test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:9740/readyz', timeout=3)"]
    interval: 10s
    start_period: 60s

x-frontend: &frontend
  LNNODE_BACKEND: unix:/run/lnnode/link.sock
  LNNODE_ADMIN: 0.0.0.0:9740
  LNNODE_DRAIN_S: "30"
  # This port is not published, so only the containers of this file reach it.
  LNNODE_PROXY_LISTEN: 0.0.0.0:9738
  LNNODE_PROXY_FROM: "[10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16]"

services:
  backend:
    <<: *process
    command: [backend]
    stop_grace_period: 60s
    extra_hosts: ["host.docker.internal:host-gateway"]
    environment:
      LNNODE_NETWORK: signet
      LNNODE_FILE_ID: rendered
      LNNODE_LINK: unix:/run/lnnode/link.sock
      LNNODE_API: unix:/var/lib/lnnode/api.sock
      LNNODE_ADMIN: 0.0.0.0:9740
      LNNODE_BITCOIND__URL: http://${BITCOIND_HOST:-host.docker.internal}:38332
      LNNODE_BITCOIND__ZMQ: tcp://${BITCOIND_HOST:-host.docker.internal}:28332
      LNNODE_BITCOIND__USER: ${BITCOIND_USER:?set it in .env}
      LNNODE_BITCOIND__PASSWORD: ${BITCOIND_PASSWORD:?set it in .env}
      # Empty means SQLite. For PostgreSQL, mount its CA certificate and name it in the URL with sslrootcert.
      LNNODE_DATABASE: ${DATABASE_URL:-}
      PGSSLMODE: verify-full
    volumes: ["data:/var/lib/lnnode", "link:/run/lnnode"]

  frontend-1:
    <<: *process
    command: [frontend]
    stop_grace_period: 60s
    depends_on: [backend]
    environment: {<<: *frontend, LNNODE_ID: frontend-1}
    volumes: ["link:/run/lnnode:ro"]

  frontend-2:
    <<: *process
    command: [frontend]
    stop_grace_period: 60s
    depends_on: [backend]
    environment: {<<: *frontend, LNNODE_ID: frontend-2}
    volumes: ["link:/run/lnnode:ro"]

  haproxy:
    image: docker.io/library/haproxy:3.2
    restart: unless-stopped
    cap_drop: [ALL]
    ulimits: {nofile: 81920}
    ports: ["9735:9735"]
    configs: [{source: haproxy, target: /usr/local/etc/haproxy/haproxy.cfg}]

volumes:
  data:
  link:

configs:
  haproxy:
    content: |
      # From `lnnode render haproxy`. Peers are spread over the frontends that are ready; HAProxy sees no message and holds no key.
      global
          log stdout format raw local0 notice
          maxconn 40000

      resolvers docker
          parse-resolv-conf

      defaults
          mode tcp
          log global
          option dontlognull
          timeout connect 3s
          # Peers ping every minute or so: a silent connection is dead.
          timeout client 5m
          timeout server 5m
          # A draining frontend refuses connections before the next health check notices: try another.
          retries 3
          option redispatch 1

      frontend lightning
          bind :9735
          maxconn 40000
          # From one address, at most 20 connections at a time and 30 in ten seconds.
          stick-table type ipv6 size 200k expire 1m store conn_cur,conn_rate(10s)
          tcp-request connection track-sc0 src
          tcp-request connection reject if { sc0_conn_cur gt 20 } or { sc0_conn_rate gt 30 }
          default_backend frontends

      backend frontends
          balance leastconn
          option httpchk GET /readyz
          # A frontend that is not ready keeps its peers and gets no new ones. One that does not answer loses them at once,
          # so that they reconnect elsewhere.
          http-check expect error-status L7OKC status 200
          default-server inter 1s fall 2 rise 1 on-marked-down shutdown-sessions resolvers docker init-addr none
          server frontend-1 frontend-1:9738 send-proxy-v2 check port 9740
          server frontend-2 frontend-2:9738 send-proxy-v2 check port 9740

      frontend metrics
          mode http
          bind :8404
          timeout client 10s
          http-request use-service prometheus-exporter if { path /metrics }
