# Values for an unmodified etcd, whose files are replicated. The image is Debian with the package etcd-server.
image: quorate:0.1.6
router:
  plaintext: true
  defaultPath: main
nodes:
  image: etcd:1
  files: true
  command:
    - etcd
    - --data-dir={dir}/etcd
    - --listen-client-urls=http://{listen}
    - --advertise-client-urls=http://{listen}
    - --listen-peer-urls=http://127.0.0.1:{port:peer}
