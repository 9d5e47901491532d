# The running proxy applies this file when you save it; `bellwether check` tests it.
# Manual and examples: /usr/share/doc/bellwether
listeners:
  web: 127.0.0.1:8080
routes:
  - direct_response: { body: "Bellwether is running. Edit /etc/bellwether/bellwether.yaml.\n" }
