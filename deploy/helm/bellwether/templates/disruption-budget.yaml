{{- with .Values.podDisruptionBudget }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $.Release.Name }}
spec:
  {{- range $key, $value := . }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  selector:
    matchLabels:
      app.kubernetes.io/name: bellwether
      app.kubernetes.io/instance: {{ quote $.Release.Name }}
{{- end }}
