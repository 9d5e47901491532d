routes:
  - { match: { host: "*.shop.example" }, direct_response: { body: ok } }
listeners:
  web:
    address: 127.0.0.1:8443
    tls:
      acme:
        email: ops@shop.example
        external_account:
          key_id: my-key-id
          hmac_key: bXktaG1hYy1rZXk
        dns:
          rfc2136:
            server: ns1.shop.example
            key_name: my key
            secret: bXktdHNpZy1rZXk=
          command: bellwether.yaml
