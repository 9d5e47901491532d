listeners:
  edge:
    address: 127.0.0.1:8443
    merge_slashes: true
    sni:
      - tcp: { cluster: app }
      - tcp: { cluster: app }
clusters:
  app: { endpoints: [127.0.0.1:9001] }
