# Required: your build of packaging/docker/Dockerfile.
image: ""
imagePullSecrets: []
clusterDomain: cluster.local
# How long a new container stays unready, which paces updates. Cluster DNS may cache a pod's former address for 30 s.
settleSeconds: 30

# A Secret with PostgreSQL's `url`. Its other keys, such as a CA, are files in /etc/quorate/database.
databaseSecret: quorate-database
# A Secret with `tls.crt`, `tls.key` and `ca.crt`, for mutual TLS between all pods.
tlsSecret: quorate-tls

router:
  # Required: either a Secret with the `tls.crt` and `tls.key` that clients see, or `plaintext: true`.
  tlsSecret: ""
  plaintext: false
  # With `tlsSecret`: an optional Secret with `ca.crt`. gRPC clients, and those of listeners with `tls`, then need a certificate of that CA.
  clientCaSecret: ""
  # The keys `path_key`, `default_path`, `create`, `reads` and `writes` of [router].
  pathKey: quorate-path
  defaultPath: ""
  create: false
  reads: []
  writes: []
  # With `nodes.files`: TCP listeners. Each needs `tls` and `clientCaSecret`, or `programAuthenticates`.
  tcp: []
  # - port: 22                     # required: the port of the Service and of the routers
  #   programPort: ssh             # for {port:ssh}. Default: {port}, which then takes no gRPC calls
  #   path: main                   # the repository. Default: `defaultPath`
  #   tls: false                   # routers terminate TLS, with `tlsSecret`
  #   programAuthenticates: true   # the program demands credentials, also from 127.0.0.1. Default: false
  #   proxyProtocol: false         # the program expects a PROXY header
  #   connections: 10000           # the limit for each router

# Each supervisor runs a router.
supervisors:
  # After a change, also set `expected_supervisors` with `quorate settings`.
  replicas: 3
  # Any other configuration key, as in {name: QUORATE_ROUTER__HOLD, value: 20s}.
  env: []
  # No CPU limit: a throttled supervisor withholds its votes.
  resources:
    requests: {cpu: 500m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []

nodes:
  # Decommission the last nodes before you lower it.
  replicas: 3
  # Required: the image of your service, and its command. The image's entrypoint is not used.
  image: ""
  command: []
  # Replicate the files of an unmodified program. `command` then has {dir} and {listen}, and the container is privileged.
  files: false
  # With `files`: a device plugin's resource for /dev/fuse, as in example.com/fuse. The container then has SYS_ADMIN instead of being privileged.
  fuseResource: ""
  # With `files`: the sidecar's probe of the program, an HTTP path or a command with {port}. Without gRPC, only this detects a hang.
  ready: ""
  # With `files`: how long a changed program may take to serve. Otherwise its repository moves back, and the update stops.
  trialSeconds: 60
  # Without `files`: the service's version, within which replicas are compared. Default: `image`.
  version: ""
  # Without `files`, where the service listens: a Unix socket, or tcp://127.0.0.1:PORT.
  address: unix:///run/quorate/service.sock
  # More flags of `quorate sidecar`, as in --log-age=4h.
  sidecarArgs: []
  env: []
  # An optional Secret, as for --authorization-file. Its keys are files in /etc/quorate/service.
  secret: ""
  # UID and GID of service and sidecar. With `files` the sidecar is root.
  user: 10001
  # The volume at /data. Kubernetes rejects later changes of these two.
  storage: 10Gi
  storageClass: ""
  # How long preStop waits until all repositories keep their write quorum without this node.
  stopWaitSeconds: 120
  # How long preStop's drain lasts. Raise it if `quorate drain` takes longer.
  drainSeconds: 30
  # A node is restarted if its sidecar or service responds to no call for so long. Raise it if a write can block the service for longer.
  livenessSeconds: 120
  resources:
    requests: {cpu: 500m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []

backups:
  # An existing PersistentVolumeClaim. Without one there are no backups.
  claim: ""
  schedule: "17 3 * * *"
  # The number of backups that are kept.
  keep: 7
  # A job fails after this time, retries included.
  deadlineSeconds: 72000
  resources:
    requests: {cpu: 200m, memory: 128Mi}
  nodeSelector: {}
  tolerations: []

# No two supervisors, and no two nodes, on one machine. Turn it off only for a trial.
antiAffinity: true
