listeners:
  edge:
    address: 127.0.0.1:8443
    sni:
      - names: db.example
        tcp: { cluster: ap }
        alpn: postgresql
      - names: [mq.example, DB.example]
        tcp: { cluster: app }
        terminate: true
clusters:
  app: { endpoints: [127.0.0.1:9001] }
