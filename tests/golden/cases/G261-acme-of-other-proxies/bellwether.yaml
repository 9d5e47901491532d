routes:
  - { match: { host: "*.shop.example" }, direct_response: { body: ok } }
listeners:
  web:
    address: 127.0.0.1:8443
    tls:
      acme:
        email: ops@shop.example
        eab:
          kid: my-key-id
          hmac_key: bXktaG1hYy1rZXk
        dnsChallenge:
          rfc2136:
            nameserver: 192.0.2.53:53
            tsig_key: acme-key
            secret: bXktdHNpZy1rZXk=
          propagation_delay: 30s
