# /etc/patroni/config.yml, equal on all three machines. Names, addresses and passwords are in /etc/patroni_env.conf:
# see docs/operations/database.md. server/tests/drills runs this file unchanged.
scope: quorate

bootstrap:
  # Read at the first start only. Afterwards use `patronictl edit-config`.
  dcs:
    # Seconds. A dead leader is replaced after `ttl`, which must be at least loop_wait + 2 * retry_timeout.
    ttl: 20
    loop_wait: 2
    retry_timeout: 9
    # Only a standby with all commits is promoted. Strict: without a standby, commits wait.
    synchronous_mode: true
    synchronous_mode_strict: true
    postgresql:
      # A former leader discards the commits that its successor lacks, and returns as a standby.
      use_pg_rewind: true
      parameters:
        unix_socket_directories: ""
        # Beside the data directory, which standbys copy from the leader.
        ssl: "on"
        ssl_cert_file: ../tls.pem
        ssl_key_file: ../tls.key
      pg_hba:
        - hostssl all all samenet scram-sha-256
        - hostssl replication replicator samenet scram-sha-256
  initdb:
    - encoding: UTF8
    - data-checksums

postgresql:
  authentication:
    superuser:
      username: postgres
    replication:
      username: replicator
