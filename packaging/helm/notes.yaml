# Values for examples/notes. The Secret `notes` has a `token`, and `authorization` with "Bearer " before that token.
image: quorate:0.1.6
router:
  plaintext: true
  pathKey: x-tenant
  reads: [/notes.v1.Notes/Export]
nodes:
  image: notes:1
  command: [python3, -m, service, --listen, "unix:///run/quorate/service.sock", --data, /data/notes]
  secret: notes
  sidecarArgs: [--authorization-file=/etc/quorate/service/authorization]
  env:
    - name: NOTES_TOKEN
      valueFrom: {secretKeyRef: {name: notes, key: token}}
