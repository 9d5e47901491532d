listeners: { web: 127.0.0.1:8080 }
routes:
  - cluster: app
    retry: { backoff: { min: 2h } }
    cors: { origins: "*", credentials: true, insecure_any_origin: yes }
clusters:
  app: { endpoints: [127.0.0.1:9001] }
