# The same as container.yaml, where a CronJob has its pod template.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: any
spec:
  jobTemplate:
    spec:
      template:
        spec:
          initContainers:
            - name: bellwether-capture
              image: bellwether:0.6.0
              args: [capture, install, --inbound, "15006", --outbound, "15001", --except-user, "64102", --except-port, "9901,$(EXCEPT_PORTS)",
                --except-outbound-port, $(EXCEPT_OUTBOUND_PORTS), --except-network, $(EXCEPT_NETWORKS)]
              env:
                - { name: BELLWETHER_POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIPs } } }
                - { name: BELLWETHER_NODE_IP, valueFrom: { fieldRef: { fieldPath: status.hostIPs } } }
                - { name: EXCEPT_PORTS, valueFrom: { fieldRef: { fieldPath: "metadata.annotations['bellwether/except-ports']" } } }
                - { name: EXCEPT_OUTBOUND_PORTS, valueFrom: { fieldRef: { fieldPath: "metadata.annotations['bellwether/except-outbound-ports']" } } }
                - { name: EXCEPT_NETWORKS, valueFrom: { fieldRef: { fieldPath: "metadata.annotations['bellwether/except-networks']" } } }
              terminationMessagePolicy: FallbackToLogsOnError
              resources:
                requests: { cpu: 10m, memory: 16Mi }
                limits: { memory: 64Mi }
              securityContext:
                runAsNonRoot: false
                runAsUser: 0
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL], add: [NET_ADMIN] }
