routes:
  - { match: { host: "*.shop.example" }, direct_response: { body: ok } }
listeners:
  web:
    address: 127.0.0.1:8443
    tls:
      acme:
        email: ops@shop.example
        dns:
          rfc2136:
            server: ":53"
            key_name: acme-key
            secret: bXktdHNpZy1rZXk=
            algorithm: hmac-sha265
          wait_for_record: flase
          resolvers: [192.0.2.53, "2001:db8::53", "[2001:db8::53]:5353", 192.0.2.53:0]
          delay: 30
          timeout: 0s
