# Adds two init containers before those of the pod, which may already use the network: one installs the capture rules, and the
# other is the proxy, as a native sidecar. They are the same as in ../capture and ../sidecar, which have the comments.
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata:
  name: bellwether-mesh
spec:
  failurePolicy: Fail
  reinvocationPolicy: IfNeeded   # a webhook may set the label
  matchConstraints:
    objectSelector:
      matchLabels: { bellwether/mesh: "true" }
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE] }
  matchConditions:
    - name: no-sidecar-yet
      expression: "!object.spec.?initContainers.orValue([]).exists(c, c.name == 'bellwether')"
  variables:
    # Where the nodes find the image. Build it from the same version as these manifests.
    - name: image
      expression: "'bellwether:0.6.0'"
    # The signer of pod certificates, such as 'example.com/mesh'. Without one, the identity is the Secret `bellwether-ACCOUNT`.
    - name: signer
      expression: "''"

    - name: account
      expression: object.spec.?serviceAccountName.orValue('default')
    # Shows the sidecar which address is the kubelet's. A policy has no random numbers, and the pod has no UID yet.
    - name: probeKey
      expression: dyn(object.metadata).?ownerReferences[?0].uid.orValue('')
    # What the kubelet will ask without a certificate: probes and hooks. One that names a `host` goes elsewhere.
    - name: probes
      expression: >-
        (dyn(object.spec).containers + dyn(object.spec).?initContainers.orValue([])).map(c,
          [c.?startupProbe, c.?readinessProbe, c.?livenessProbe, c.?lifecycle.postStart, c.?lifecycle.preStop]
            .filter(p, p.hasValue()).map(p, p.value()).map(p,
              ['httpGet', 'grpc', 'tcpSocket'].filter(kind, kind in p && !has(p[kind].host)).map(kind,
                (type(p[kind].port) == string
                  ? c.?ports.orValue([]).filter(port, port.?name.orValue('') == p[kind].port).map(port, string(port.containerPort))
                  : [string(p[kind].port)]
                ).map(port,
                  kind == 'grpc' ? 'grpc:' + port + ' ' :
                  kind == 'tcpSocket' ? 'tcp:' + port + ' ' :
                  port == '9901' && p.httpGet.path.startsWith('/readyz?port=') ? 'tcp:' + p.httpGet.path.split('=')[1] + ' ' :
                  p.httpGet.scheme == 'HTTPS' ? 'https:' + port + ' ' :
                  'http:' + port + (p.httpGet.path.startsWith('/') ? ':' : ':/') + p.httpGet.path.replace(' ', '%20') + ' '
                ).join()
              ).join()
            ).join()
        ).join().trim().replace('$', '$$')
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          (has(object.spec.initContainers) ? [] : [JSONPatch{op: 'add', path: '/spec/initContainers', value: []}]) + [
            JSONPatch{op: 'add', path: '/spec/initContainers/0', value: Object.spec.initContainers{
              name: 'bellwether-capture',
              image: variables.image,
              args: ['capture', 'install', '--inbound', '15006', '--outbound', '15001', '--except-user', '64102',
                '--except-port', '9901,$(EXCEPT_PORTS)', '--except-outbound-port', '$(EXCEPT_OUTBOUND_PORTS)',
                '--except-network', '$(EXCEPT_NETWORKS)'],
              env: [
                ['BELLWETHER_POD_IP', 'status.podIPs'],
                ['BELLWETHER_NODE_IP', 'status.hostIPs'],
                ['EXCEPT_PORTS', "metadata.annotations['bellwether/except-ports']"],
                ['EXCEPT_OUTBOUND_PORTS', "metadata.annotations['bellwether/except-outbound-ports']"],
                ['EXCEPT_NETWORKS', "metadata.annotations['bellwether/except-networks']"]
              ].map(e, Object.spec.initContainers.env{
                name: e[0], valueFrom: Object.spec.initContainers.env.valueFrom{fieldRef: {'fieldPath': e[1]}}}),
              terminationMessagePolicy: 'FallbackToLogsOnError',
              resources: Object.spec.initContainers.resources{requests: {'cpu': '10m', 'memory': '16Mi'}, limits: {'memory': '64Mi'}},
              securityContext: Object.spec.initContainers.securityContext{
                runAsNonRoot: false,
                runAsUser: 0,
                allowPrivilegeEscalation: false,
                readOnlyRootFilesystem: true,
                capabilities: Object.spec.initContainers.securityContext.capabilities{drop: ['ALL'], add: ['NET_ADMIN']}
              }
            }},
            JSONPatch{op: 'add', path: '/spec/initContainers/1', value: Object.spec.initContainers{
              name: 'bellwether',
              image: variables.image,
              restartPolicy: 'Always',
              args: ['run', '--config', '/etc/bellwether/bellwether.yaml'],
              env: [
                Object.spec.initContainers.env{name: 'BELLWETHER_WORKLOAD', value: request.namespace + '/' + variables.account},
                Object.spec.initContainers.env{name: 'BELLWETHER_PROBE_KEY', value: variables.probeKey},
                Object.spec.initContainers.env{name: 'BELLWETHER_PROBES', value: variables.probes}
              ] + [
                ['BELLWETHER_POD', 'metadata.name'],
                ['BELLWETHER_NODE_IP', 'status.hostIPs'],
                ['BELLWETHER_ZONE', "metadata.labels['topology.kubernetes.io/zone']"]
              ].map(e, Object.spec.initContainers.env{
                name: e[0], valueFrom: Object.spec.initContainers.env.valueFrom{fieldRef: {'fieldPath': e[1]}}}),
              ports: [Object.spec.initContainers.ports{name: 'proxy-metrics', containerPort: 9901}],
              startupProbe: Object.spec.initContainers.startupProbe{
                httpGet: Object.spec.initContainers.startupProbe.httpGet{path: '/startupz', port: 9901, httpHeaders: [
                  Object.spec.initContainers.startupProbe.httpGet.httpHeaders{name: 'x-bellwether-probe-key', value: variables.probeKey}]},
                periodSeconds: 1,
                failureThreshold: 60
              },
              readinessProbe: Object.spec.initContainers.readinessProbe{
                httpGet: Object.spec.initContainers.readinessProbe.httpGet{path: '/readyz', port: 9901, httpHeaders: [
                  Object.spec.initContainers.readinessProbe.httpGet.httpHeaders{name: 'x-bellwether-probe-key', value: variables.probeKey}]},
                periodSeconds: 2,
                timeoutSeconds: 5
              },
              livenessProbe: Object.spec.initContainers.livenessProbe{
                httpGet: Object.spec.initContainers.livenessProbe.httpGet{path: '/livez', port: 9901},
                timeoutSeconds: 5
              },
              lifecycle: Object.spec.initContainers.lifecycle{
                preStop: Object.spec.initContainers.lifecycle.preStop{
                  exec: Object.spec.initContainers.lifecycle.preStop.exec{command: ['/bellwether', 'drain']}
                }
              },
              terminationMessagePolicy: 'FallbackToLogsOnError',
              resources: Object.spec.initContainers.resources{requests: {'cpu': '50m', 'memory': '32Mi'}, limits: {'memory': '256Mi'}},
              securityContext: Object.spec.initContainers.securityContext{
                runAsNonRoot: true,
                runAsUser: 64102,
                runAsGroup: 64102,
                allowPrivilegeEscalation: false,
                readOnlyRootFilesystem: true,
                capabilities: Object.spec.initContainers.securityContext.capabilities{drop: ['ALL']},
                seccompProfile: {'type': 'RuntimeDefault'}
              },
              volumeMounts: [
                ['bellwether-config', '/etc/bellwether'],
                ['bellwether-identity', '/var/run/bellwether'],
                ['bellwether-token', '/var/run/secrets/kubernetes.io/serviceaccount']
              ].map(m, Object.spec.initContainers.volumeMounts{name: m[0], mountPath: m[1], readOnly: true})
            }}
          ]
    # The sidecar accepts every connection, so a probe that only connects asks it for its own test of the port instead.
    # The changes are joined into words, because lists of lists cannot be flattened here.
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          ['containers', 'initContainers'].map(list, dyn(object.spec)[list].transformList(index, c,
            ['startupProbe', 'readinessProbe', 'livenessProbe']
              .filter(kind, kind in c && has(c[kind].tcpSocket) && !has(c[kind].tcpSocket.host)).map(kind,
                (type(c[kind].tcpSocket.port) == string
                  ? c.?ports.orValue([]).filter(port, port.?name.orValue('') == c[kind].tcpSocket.port).map(port, string(port.containerPort))
                  : [string(c[kind].tcpSocket.port)]
                ).map(port,
                  '/spec/%s/%d/%s/tcpSocket /spec/%s/%d/%s/httpGet=%s '.format([list, index, kind, list, index, kind, port])
                ).join()
              ).join()
          ).join()).join().split(' ').filter(word, word != '').map(word, word.split('=')).map(change, size(change) == 1
            ? JSONPatch{op: 'remove', path: change[0]}
            : JSONPatch{op: 'add', path: change[0],
                value: Object.spec.containers.startupProbe.httpGet{path: '/readyz?port=' + change[1], port: 9901}})
    # A volume that the pod has under one of these names is kept: a file of its own, or the socket of a SPIFFE agent.
    # `bellwether-roots` is explained in ../identity/roots.yaml.
    # The proxy has its own token, because the pod may have `automountServiceAccountToken: false`.
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          (has(object.spec.volumes) ? [] : [JSONPatch{op: 'add', path: '/spec/volumes', value: []}]) + [
            Object.spec.volumes{name: 'bellwether-config', projected: Object.spec.volumes.projected{sources: [
              Object.spec.volumes.projected.sources{configMap: {'name': 'bellwether'}},
              Object.spec.volumes.projected.sources{configMap: Object.spec.volumes.projected.sources.configMap{
                name: 'bellwether-roots', optional: true,
                items: [Object.spec.volumes.projected.sources.configMap.items{key: 'ca.crt', path: 'roots.crt'}]}}
            ]}},
            variables.signer == ''
              ? Object.spec.volumes{name: 'bellwether-identity', secret: {'secretName': 'bellwether-' + variables.account}}
              : Object.spec.volumes{name: 'bellwether-identity', projected: Object.spec.volumes.projected{sources: [
                  Object.spec.volumes.projected.sources{podCertificate:
                    {'signerName': variables.signer, 'keyType': 'ECDSAP256', 'keyPath': 'tls.key', 'certificateChainPath': 'tls.crt'}},
                  Object.spec.volumes.projected.sources{clusterTrustBundle:
                    Object.spec.volumes.projected.sources.clusterTrustBundle{signerName: variables.signer, labelSelector: {}, path: 'ca.crt'}}
                ]}},
            Object.spec.volumes{name: 'bellwether-token', projected: Object.spec.volumes.projected{sources: [
              Object.spec.volumes.projected.sources{serviceAccountToken: {'path': 'token'}},
              Object.spec.volumes.projected.sources{configMap: {'name': 'kube-root-ca.crt'}},
              Object.spec.volumes.projected.sources{downwardAPI: Object.spec.volumes.projected.sources.downwardAPI{items: [
                Object.spec.volumes.projected.sources.downwardAPI.items{path: 'namespace', fieldRef: {'fieldPath': 'metadata.namespace'}}
              ]}}
            ]}}
          ].filter(v, !object.spec.?volumes.orValue([]).exists(own, own.name == v.name))
            .map(v, JSONPatch{op: 'add', path: '/spec/volumes/-', value: v})
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: bellwether-mesh
spec:
  policyName: bellwether-mesh
