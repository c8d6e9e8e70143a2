{{- $name := include "fencepost.name" . }}
{{- $labels := include "fencepost.labels" . }}
{{- $scheme := .Values.tls.admin | ternary "HTTPS" "HTTP" }}
{{- $secrets := dict "tokens" (include "fencepost.tokenSecret" .) }}
{{- with .Values.tls.secret }}{{ $_ := set $secrets "tls" . }}{{ end }}
{{- with .Values.filesSecret }}{{ $_ := set $secrets "files" . }}{{ end }}
{{- $config := include "fencepost.defaults" . | fromYaml }}
{{- range $key, $value := .Values.config }}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $config $key $value }}{{ end }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-brokers
  # A broker that is not ready must not delay the replacement of another.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      # The broker would read variables such as KAFKA_PORT and FENCEPOST_PORT as configs.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # The handover and the drain can each take shutdown.drain.ms.
      {{- $drain := get $config "shutdown.drain.ms" | default 5000 }}
      terminationGracePeriodSeconds: {{ add 20 (div $drain 500) }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      {{- range $key := list "serviceAccountName" "imagePullSecrets" "nodeSelector" "tolerations"
          "priorityClassName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- $selector := dict "matchLabels" (fromYaml $labels) }}
      {{- $affinity := .Values.affinity | default dict }}
      affinity:
        {{- with $affinity }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- if not (hasKey $affinity "podAntiAffinity") }}
        # Spread constraints would replace the cluster's defaults, and one for zones would turn off
        # all spreading on nodes without a zone.
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
            - weight: 100
              podAffinityTerm: {topologyKey: {{ . }}, labelSelector: {{ toJson $selector }}}
            {{- end }}
        {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ set (deepCopy .) "labelSelector" (.labelSelector | default $selector) | toJson }}
        {{- end }}
      {{- end }}
      containers:
        - name: broker
          image: {{ .Values.image | quote }}
          args: [serve]
          {{- with .Values.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: POD_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- range $key, $value := include "fencepost.fixed" . | fromYaml }}
            {{- if $value }}
            - name: FENCEPOST_{{ upper $key | replace "." "_" }}
              value: {{ quote $value }}
            {{- end }}
            {{- end }}
            {{- range $key, $value := $config }}
            - name: KAFKA_{{ upper $key | replace "_" "__" | replace "-" "___" | replace "." "_" }}
              {{- /* Without toJson, a large number would get an exponent. */}}
              value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
            {{- end }}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: peer, containerPort: 9093}
            - {name: admin, containerPort: 9644}
          # The admin port responds only after recovery, which gets 30 minutes.
          startupProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 900
          # /livez does not depend on the database, so an outage restarts no broker.
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 4
            {{- if .Values.state }}
            # Not minReadySeconds, which some Kubernetes versions ignore for parallel pods.
            initialDelaySeconds: {{ .Values.readinessDelaySeconds }}
            {{- end }}
          resources: {{ toJson .Values.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            # For the `fencepost store` commands.
            - {name: tmp, mountPath: /tmp}
            {{- range $volume, $_ := $secrets }}
            - {name: {{ $volume }}, mountPath: /etc/fencepost/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- if not .Values.state }}
            - {name: data, mountPath: /var/lib/fencepost}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- range $volume, $secret := $secrets }}
        - name: {{ $volume }}
          # Mode 0440. The files belong to root and to fsGroup.
          secret: {secretName: {{ quote $secret }}, defaultMode: 288}
        {{- end }}
  {{- if not .Values.state }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .Values.disk.size | quote }}}}
        {{- with .Values.disk.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
  {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  # No broker is ready during a database outage, which must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- $labels | nindent 6 }}
