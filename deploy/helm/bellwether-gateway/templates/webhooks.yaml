{{- /* Without a mesh both are empty and not absent, because `kubectl apply` would leave them, and they would hold pods back. */}}
{{- $name := print .Release.Name "." .Release.Namespace | quote }}
{{- $notSystem := printf "{ key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, %q] }" .Release.Namespace }}
{{- $notGateway := "{ key: bellwether/gateway, operator: DoesNotExist }" }}
{{- $notFalse := `{ key: bellwether/mesh, operator: NotIn, values: ["false"] }` }}
{{- $notTrue := `{ key: bellwether/mesh, operator: NotIn, values: ["true"] }` }}
{{- /* A misspelled value must not leave pods without a sidecar. */}}
{{- $labelled := print "{ key: bellwether/mesh, operator: Exists }, " $notFalse }}
{{- $newPods := `[{ apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE] }]` }}
{{- $hasSidecar := "object.spec.?initContainers.orValue([]).exists(c, c.name == 'bellwether')" }}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ $name }}
{{- if (.Values.mesh).enabled }}
webhooks:
  {{- range $by, $selectors := dict "namespace" (list $labelled $notFalse) "pod" (list $notTrue $labelled) }}
  - {{ include "webhook" (list $ (print "inject-by-" $by) "inject") }}
    failurePolicy: Fail
    reinvocationPolicy: IfNeeded
    rules: {{ $newPods }}
    namespaceSelector: { matchExpressions: [{{ $notSystem }}, {{ first $selectors }}] }
    objectSelector: { matchExpressions: [{{ $notGateway }}, {{ last $selectors }}] }
    # Pods that would stay as they are do not wait for a controller.
    matchConditions:
      - name: labelled-or-in-the-pod-network
        expression: object.metadata.?labels['bellwether/mesh'].hasValue() || !object.spec.?hostNetwork.orValue(false)
      - name: no-sidecar-of-its-own
        expression: >-
          !object.metadata.?labels['bellwether/mesh'].hasValue() || !{{ $hasSidecar }}
          || object.spec.?volumes.orValue([]).exists(v, v.name == 'bellwether-mesh')
  {{- end }}
{{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: {{ $name }}
{{- if (.Values.mesh).enabled }}
webhooks:
  # Those with `Ignore` only tell early what injection, or an Event, would tell later.
  - {{ include "webhook" (list $ "namespaces" "check") }}
    failurePolicy: Ignore
    rules: [{ apiGroups: [""], apiVersions: [v1], resources: [namespaces], operations: [CREATE, UPDATE] }]
    matchConditions:
      # The old object counts too, so that removing the label can be answered with a warning.
      - name: about-the-mesh
        expression: >-
          [object, oldObject].exists(each, each != null
            && [each.metadata.?labels, each.metadata.?annotations].exists(all, all.orValue({}).exists(key, key.startsWith('bellwether/'))))
  - {{ include "webhook" (list $ "missing-sidecar" "check") }}
    failurePolicy: Fail
    rules: {{ $newPods }}
    namespaceSelector: { matchExpressions: [{{ $notSystem }}] }
    objectSelector: { matchExpressions: [{{ $notGateway }}, {{ $labelled }}] }
    matchConditions: [{ name: no-sidecar, expression: "!{{ $hasSidecar }}" }]
  # It must not be passed by, because it also asks whether the writer may read the Secrets that a policy names.
  - {{ include "webhook" (list $ "policies" "check") }}
    failurePolicy: Fail
    rules: [{ apiGroups: [gateway.bellwether.dev], apiVersions: [v1alpha1], resources: [bellwetherpolicies], operations: [CREATE, UPDATE] }]
    matchConditions: [{ name: new-or-changed, expression: "oldObject == null || object.spec != oldObject.spec" }]
  {{- range $isLabelled := list true false }}
  {{- $path := ternary "check-in-labelled-namespace" "check" $isLabelled }}
  {{- $suffix := ternary "" "-elsewhere" $isLabelled }}
  {{- $namespaces := printf "{ matchExpressions: [%s, %s] }" $notSystem (ternary $labelled $notTrue $isLabelled) }}
  - {{ include "webhook" (list $ (print "configuration" $suffix) $path) }}
    failurePolicy: {{ ternary "Fail" "Ignore" $isLabelled }}
    rules: [{ apiGroups: [""], apiVersions: [v1], resources: [configmaps], operations: [CREATE, UPDATE] }]
    namespaceSelector: {{ $namespaces }}
    matchConditions:
      - { name: of-sidecars, expression: "request.name == 'bellwether'" }
      - { name: new-or-changed, expression: "oldObject == null || object.?data != oldObject.?data" }
  - {{ include "webhook" (list $ (print "workloads" $suffix) $path) }}
    failurePolicy: Ignore
    rules:
      - { apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE, UPDATE] }
      - { apiGroups: [apps], apiVersions: [v1], resources: [deployments, statefulsets, daemonsets], operations: [CREATE, UPDATE] }
      - { apiGroups: [batch], apiVersions: [v1], resources: [jobs, cronjobs], operations: [CREATE, UPDATE] }
    namespaceSelector: {{ $namespaces }}
    objectSelector: { matchExpressions: [{{ $notGateway }}] }
    matchConditions:
      # Some databases write to their pods when the leader changes, and must not wait for a controller.
      - name: no-other-change-of-a-pod
        expression: >-
          oldObject == null || request.kind.kind != 'Pod' || ['labels', 'annotations'].exists(part, [object, oldObject].exists(each,
            each.metadata[?part].orValue({}).exists(key,
              key.startsWith('bellwether/') && object.metadata[?part][?key] != oldObject.metadata[?part][?key])))
      {{- if not $isLabelled }}
      - name: labelled
        expression: >-
          [object, oldObject].exists(version, version != null
            && [version, version.spec.?template.orValue(null), version.spec.?jobTemplate.spec.template.orValue(null)]
              .exists(each, each != null && each.?metadata.labels['bellwether/mesh'].orValue('false') != 'false'))
      {{- end }}
  {{- end }}
{{- end }}
