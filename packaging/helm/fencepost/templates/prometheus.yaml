{{- $name := include "fencepost.name" . }}
{{- $labels := merge (include "fencepost.labels" . | fromYaml) .Values.prometheus.labels }}
{{- if .Values.prometheus.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{- include "fencepost.labels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      authorization:
        credentials: {name: {{ include "fencepost.tokenSecret" . | quote }}, key: read-token}
      {{- if .Values.tls.admin }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ include "fencepost.domain" . }}
        ca: {secret: {name: {{ .Values.tls.secret | quote }}, key: ca.crt}}
      {{- end }}
{{- end }}
{{- if .Values.prometheus.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  {{- $groups := (.Files.Get "alerts.yml" | fromYaml).groups }}
  {{- $problem := "the chart's alerts.yml has no rules; check it out as a symbolic link" }}
  groups: {{- required $problem $groups | toYaml | nindent 4 }}
{{- end }}
