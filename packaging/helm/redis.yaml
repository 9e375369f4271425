# Values for an unmodified Redis, whose files are replicated. The image is Debian with the package redis-server.
image: quorate:0.1.6
router:
  tlsSecret: redis-tls
  clientCaSecret: redis-clients
  defaultPath: main
  tcp:
    - {port: 6379, tls: true}
nodes:
  image: redis-server:1
  files: true
  ready: redis-cli -e -p {port} ping
  # Without `--appendfsync always`, Redis may respond before it has written.
  command: [redis-server, --bind, 127.0.0.1, --port, "{port}", --dir, "{dir}", --appendonly, "yes", --appendfsync, always]
