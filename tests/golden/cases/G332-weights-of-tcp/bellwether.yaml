listeners:
  db:
    address: 127.0.0.1:5432
    tcp:
      weighted_clusters: { ap: 1 }
clusters:
  app: { endpoints: [127.0.0.1:9001] }
