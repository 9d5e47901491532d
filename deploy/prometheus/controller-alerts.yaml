# Alerts on the controller of a mesh; docs/gateway-controller.md lists its metrics. `bellwether-gateway check` names what they count.
groups:
  - name: bellwether-controller
    rules:
      # A controller that is gone has no series, so this compares with the last day.
      - alert: BellwetherControllersLost
        expr: count by (job) (last_over_time(bellwether_controller_ready[1d])) unless count by (job) (bellwether_controller_ready == 1)
        for: 2m
        labels: { severity: page }
        annotations:
          summary: No controller is ready
          description: No meshed pod can be created, and no certificate is renewed.
      - alert: BellwetherIssuerEnds
        expr: min by (job) (bellwether_controller_mesh_issuer_not_after_timestamp_seconds > 0) - time() < 7 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "The issuer of the mesh ends in {{ $value | humanizeDuration }}"
          description: All calls in mutual TLS fail then. Renew its Secret.
      - alert: BellwetherIssuerFailing
        expr: max by (job) (bellwether_controller_mesh_issuer_failing) == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: The issuer of the mesh, or an added root, cannot be used
          description: The last good issuer signs until it ends.
      - alert: BellwetherPodsWithoutSidecar
        expr: max by (job) (bellwether_controller_mesh_pods_without_sidecar) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} pods of the mesh have no sidecar"
          description: They admit any caller until they are restarted.
      - alert: BellwetherSidecarProblems
        expr: sum by (job) (bellwether_controller_mesh_pods_with_problems) > 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} pods have an old sidecar or old roots, refuse their files, or get plain text"
          description: "`bellwether-gateway check` names them."
      - alert: BellwetherPoliciesNotInForce
        expr: max by (job) (bellwether_controller_mesh_policies_not_in_force) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} policies are invalid, lack a target, or miss pods"
          description: "`bellwether-gateway check` names them."
