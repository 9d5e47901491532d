apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote .Release.Name }}
data:
  bellwether.yaml: {{ quote .Values.config }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ quote .Values.service.type }}
  ports: {{ toJson .Values.service.ports }}
  selector:
    app.kubernetes.io/name: bellwether
    app.kubernetes.io/instance: {{ quote .Release.Name }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ quote .Release.Name }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels:
      app.kubernetes.io/name: bellwether
      app.kubernetes.io/instance: {{ quote .Release.Name }}
  template:
    metadata:
      annotations: {{ toJson .Values.podAnnotations }}
      labels:
        app.kubernetes.io/name: bellwether
        app.kubernetes.io/instance: {{ quote .Release.Name }}
        {{- range $name, $value := .Values.podLabels }}
        {{ quote $name }}: {{ quote $value }}
        {{- end }}
    spec:
      {{- range $key, $value := pick .Values "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      serviceAccountName: {{ quote .Release.Name }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      volumes:
        - name: config
          configMap:
            name: {{ quote .Release.Name }}
        - name: files
          projected:
            sources: {{ toJson .Values.files }}
      containers:
        - name: bellwether
          image: {{ quote .Values.image }}
          args: [run, --config, /etc/bellwether/bellwether.yaml]
          env:
            - name: BELLWETHER_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - { name: proxy-metrics, containerPort: 9901 }
          readinessProbe:
            httpGet: { path: /readyz, port: 9901 }
            periodSeconds: 2
          livenessProbe:
            httpGet: { path: /livez, port: 9901 }
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            runAsNonRoot: true
            runAsUser: 64102
            runAsGroup: 64102
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
          volumeMounts:
            - { name: config, mountPath: /etc/bellwether, readOnly: true }
            - { name: files, mountPath: /var/run/bellwether, readOnly: true }
