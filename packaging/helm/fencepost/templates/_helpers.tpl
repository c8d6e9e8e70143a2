{{/* The release's name, with a suffix if this is a subchart. */}}
{{- define "fencepost.name" -}}
{{ .Release.Name }}{{ if not .Chart.IsRoot }}-{{ .Chart.Name }}{{ end }}
{{- end }}

{{- define "fencepost.labels" -}}
app.kubernetes.io/name: fencepost
app.kubernetes.io/instance: {{ include "fencepost.name" . | quote }}
{{- end }}

{{- define "fencepost.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "fencepost.tokenSecret" -}}
{{ .Values.tokenSecret | default (print (include "fencepost.name" .) "-tokens") }}
{{- end }}

{{/* The broker configs that `config` may override. An empty host binds IPv4 and IPv6. */}}
{{- define "fencepost.defaults" -}}
{{- $service := print (include "fencepost.name" .) "-brokers." (include "fencepost.domain" .) }}
{{- $sasl := empty (get .Values.config "sasl.enabled.mechanisms") | ternary "" "SASL_" }}
{{- $transport := empty .Values.tls.secret | ternary "PLAINTEXT" "SSL" }}
admin.listen: 0.0.0.0:9644
listeners: CLIENT://:9092
advertised.listeners: CLIENT://$(POD_NAME).{{ $service }}:9092
listener.security.protocol.map: CLIENT:{{ $sasl }}{{ $transport }}
{{- if .Values.tls.keystore }}
ssl.keystore.location: /etc/fencepost/tls/{{ .Values.tls.keystore }}
{{- else if .Values.tls.secret }}
config.providers: dir
config.providers.dir.class: org.apache.kafka.common.config.provider.DirectoryConfigProvider
ssl.keystore.type: PEM
ssl.keystore.key: ${dir:/etc/fencepost/tls:tls.key}
ssl.keystore.certificate.chain: ${dir:/etc/fencepost/tls:tls.crt}
{{- end }}
{{- end }}

{{/* The broker configs on which the rest of the chart depends. Empty ones are omitted. */}}
{{- define "fencepost.fixed" -}}
node.id: $(POD_INDEX)
log.dirs: {{ if not .Values.state }}/var/lib/fencepost{{ end }}
state: {{ .Values.state | quote }}
store: {{ .Values.store | default .Values.state | quote }}
archive: {{ .Values.archive | default "" | quote }}
peer.listen: ":9093"
# An address, because a cached DNS record can outlive its pod.
peer.advertised: "[$(POD_IP)]:9093"
admin.token.file: /etc/fencepost/tokens/token
admin.read.token.file: /etc/fencepost/tokens/read-token
admin.tls.enable: {{ .Values.tls.admin }}
{{- end }}
