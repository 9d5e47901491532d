{{- if and (.Values.mesh).enabled ((.Values.mesh).cni).enabled }}
{{- /* After `helm upgrade --reuse-values` from an older chart, the other values are missing. */}}
{{- $cni := .Values.mesh.cni }}
{{- $labels := dict "app.kubernetes.io/name" "bellwether-cni" "app.kubernetes.io/instance" .Release.Name }}
{{- $folders := dict "netns" ($cni.netnsDir | default "/var/run/netns") }}
{{- if dig "chained" true $cni }}
{{- $_ := set $folders "conf" ($cni.confDir | default "/etc/cni/net.d") }}
{{- $_ := set $folders "bin" ($cni.binDir | default "/opt/cni/bin") }}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-cni
  namespace: {{ $cni.namespace | default "kube-system" | quote }}
spec:
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ merge (dict "bellwether/mesh" "false") $labels | toJson }}
    spec:
      # So it starts without any plugin, and can repair its own.
      hostNetwork: true
      priorityClassName: system-node-critical
      nodeSelector: { kubernetes.io/os: linux }
      tolerations: [{ operator: Exists }]
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      containers:
        - name: agent
          image: {{ .Values.mesh.image | default .Values.image | quote }}
          command: [/bellwether, capture, agent]
          args:
            {{- range $name, $path := $folders }}
            {{- if not (isAbs $path) }}
            {{- fail (printf "mesh.cni.%sDir needs an absolute path, not %q" $name $path) }}
            {{- end }}
            - {{ printf "--%s-dir=%s" $name $path | quote }}
            {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson ($cni.resources | default dict) }}
          securityContext:
            runAsUser: 0
            runAsGroup: 0
            readOnlyRootFilesystem: true
            # To enter the network of a pod, to set its rules, and to write to folders that root does not own.
            capabilities: { drop: [ALL], add: [SYS_ADMIN, NET_ADMIN, DAC_OVERRIDE] }
            appArmorProfile: { type: Unconfined }
            seLinuxOptions: { type: spc_t }
          volumeMounts:
            {{- range $name, $path := $folders }}
            - { name: {{ $name }}, mountPath: {{ quote $path }}{{ if eq $name "netns" }}, mountPropagation: HostToContainer{{ end }} }
            {{- end }}
      volumes:
        {{- range $name, $path := $folders }}
        - { name: {{ $name }}, hostPath: { path: {{ quote $path }}, type: DirectoryOrCreate } }
        {{- end }}
{{- end }}
