listeners:
  web: 127.0.0.1:8080
clusters:
  app: { endpoints: [127.0.0.1:9001] }
routes:
  - cluster: app
telemetry:
  access_log:
    redact: x-api-key
    fields: { referer: $http_referer, type: $sent_http_content_type, key: "{header:x-api-key}", gzip: $gzip_ratio }
