listeners: { web: 127.0.0.1:8080 }
routes:
  - weighted_clusters:
      app: 9
      gone:
        weight: 1
        status: 500
        request_headers: { remove: cookie }
      moved: { weight: 1, status: 302 }
    mirror: [{ cluster: app }, { cluster: ap }]
clusters:
  app: { endpoints: [127.0.0.1:9001] }
