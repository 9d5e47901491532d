listeners:
  alone: { address: ":8080", bellwether_proxies: 10.0.0.1 }
  outside: { address: ":8081", trusted_proxies: 10.0.0.0/24, bellwether_proxies: [10.0.0.1, 10.0.1.1] }
  inside: { address: ":8082", trusted_proxies: 10.0.0.0/24, bellwether_proxies: 10.0.0.1 }
routes:
  - direct_response: { body: ok }
