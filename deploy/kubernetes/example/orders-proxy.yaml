# The sidecar of `orders`: lets only `shop` in.
profile: sidecar

listeners:
  in:
    address: ":8443"
    direction: inbound
    tls:
      certificates:
        - { cert: /var/run/bellwether/tls.pem, key: /var/run/bellwether/tls.pem }
      client_auth:
        ca: /var/run/bellwether/ca.crt
        allowed_names: spiffe://example/ns/bellwether-example/sa/shop
  kubelet: ":8081"   # probes have no certificate

routes:
  - { name: app, listeners: in, cluster: app, retry: off }   # the caller's sidecar retries
  - { name: probe, listeners: kubelet, match: { path: /healthz, method: GET }, cluster: probe, circuit_breaker: off }

clusters:
  app:
    endpoints: [127.0.0.1:8080]
  probe:   # separate, so that failed probes during the start do not count against `app`
    endpoints: [127.0.0.1:8080]
    outlier_detection: off

telemetry:
  metrics: { address: ":9901" }
  access_log: { only: errors }

runtime:
  worker_threads: 1
  drain: { min: 0s, max: 10s, wait_for_app: false }   # a native sidecar is stopped after its application
