# Values that a majority of three plain HTTP stores keeps. See docs/replication.md.
listeners:
  web: 127.0.0.1:8080
routes:
  - name: settings
    match: { path_prefix: /settings }
    cluster: settings
  - name: carts
    match: { path_prefix: /carts }
    cluster: carts
clusters:
  settings:
    endpoints: [127.0.0.1:9001, 127.0.0.1:9002, 127.0.0.1:9003]
    replicate: { versions: latest }   # the last write wins
  carts:
    endpoints: [127.0.0.1:9001, 127.0.0.1:9002, 127.0.0.1:9003]
    replicate: { versions: all }      # concurrent writes are all kept
