listeners: { web: ":8080" }
clusters: { app: { endpoints: ["127.0.0.1:9000"] } }
routes:
  - { name: api, match: { path_prefix: /api }, cluster: app }
  - { name: keys, match: { path_prefix: /api/keys }, cluster: app, allow: 10.0.0.0/8 }
  - { name: admin, match: { path_prefix: /admin/* }, cluster: app, allow: 10.0.0.0/8 }
  - { name: dumps, match: { path_regex: '\.sql$' }, direct_response: { status: 403 } }
  - { name: site, cluster: app }
