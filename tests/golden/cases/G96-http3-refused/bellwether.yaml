listeners:
  plain: { address: 127.0.0.1:8080, protocols: [http1, http3] }
  local: { address: "unix:/run/web.sock", protocols: [http1, http3] }
  behind:
    address: :8443
    protocols: [http2, http3]
    proxy_protocol: required
    trusted_proxies: 10.0.0.0/8
  captured: { address: ":15006", protocols: [http1, http3], original_destination: true }
routes:
  - cluster: app
clusters:
  app:
    endpoints: [127.0.0.1:9001]
