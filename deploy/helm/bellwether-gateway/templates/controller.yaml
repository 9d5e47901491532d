{{- $labels := dict "app.kubernetes.io/name" "bellwether-gateway" "app.kubernetes.io/instance" .Release.Name }}
{{- /* After `helm upgrade --reuse-values` from a chart without a mesh, any of its values can be missing. */}}
{{- $mesh := .Values.mesh | default dict }}
{{- $port := .Values.port | default 8443 | int }}
{{- $user := hasKey .Values "user" | ternary .Values.user 65532 }}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- if and $mesh.enabled $mesh.controllerMemoryLimit }}
{{- $resources = merge $resources (dict "limits" (dict "memory" $mesh.controllerMemoryLimit)) }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
spec:
  selector: {{ toJson $labels }}
  ports:
    - { name: https, port: 8443, targetPort: https }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ toJson $labels }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
spec:
  replicas: {{ .Values.replicas }}
  {{- if .Values.hostNetwork }}
  # A node has the port only once, so an old pod must go first.
  strategy: { rollingUpdate: { maxSurge: 0, maxUnavailable: 1 } }
  {{- end }}
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ toJson $labels }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- range $key, $value := pick .Values "nodeSelector" "tolerations" "affinity" "priorityClassName" "imagePullSecrets" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      serviceAccountName: {{ quote .Release.Name }}
      enableServiceLinks: false
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          # Otherwise the pods that a rollout replaces would count, and the new ones could share a node.
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {{ toJson $labels }}
      containers:
        - name: controller
          image: {{ quote .Values.image }}
          command: [/bellwether-gateway, control]
          args:
            - {{ print "--name=" .Release.Name | quote }}
            - {{ print "--controller-name=" .Values.controllerName | quote }}
            - {{ print "--image=" .Values.image | quote }}
            {{- if ne $port 8443 }}
            - --listen-port={{ $port }}
            {{- end }}
            {{- range .Values.imagePullSecrets }}
            - {{ print "--image-pull-secret=" .name | quote }}
            {{- end }}
            {{- if $mesh.enabled }}
            - --mesh
            {{- if ($mesh.cni).enabled }}
            - --cni
            {{- end }}
            {{- range $flag, $value := dict "sidecar-image" $mesh.image "trust-domain" $mesh.trustDomain "mesh-issuer" $mesh.issuer }}
            {{- if $value }}
            - {{ print "--" $flag "=" $value | quote }}
            {{- end }}
            {{- end }}
            {{- with $mesh.certificateLifetime }}
            - --certificate-lifetime={{ int64 . | default nil | required "mesh.certificateLifetime is a number of seconds" }}
            {{- end }}
            {{- if ne ($mesh.mode | default "permissive") "permissive" }}
            - {{ print "--mesh-mode=" $mesh.mode | quote }}
            {{- end }}
            {{- with $mesh.tracing }}
            - {{ print "--mesh-tracing=" (toJson .) | quote }}
            {{- end }}
            {{- if hasKey $mesh "resources" }}
            - {{ print "--sidecar-resources=" (toJson $mesh.resources) | quote }}
            {{- end }}
            {{- with ($mesh.spiffe).volume }}
            - {{ print "--spiffe-volume=" (toJson .) | quote }}
            {{- with $mesh.spiffe.socket }}
            - {{ print "--spiffe-socket=" . | quote }}
            {{- end }}
            {{- end }}
          # It answers webhooks until the API server has learned that it goes.
          lifecycle:
            preStop:
              sleep: { seconds: 5 }
            {{- end }}
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: { fieldPath: status.podIP }
          ports:
            - { name: https, containerPort: {{ $port }} }
          readinessProbe:
            httpGet: { scheme: HTTPS, path: /readyz, port: https }
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: { scheme: HTTPS, path: /livez, port: https }
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson $resources }}
          securityContext:
            runAsNonRoot: true
            {{- with $user }}
            runAsUser: {{ int . }}
            runAsGroup: {{ int . }}
            {{- end }}
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
