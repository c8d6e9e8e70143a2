{{- /* The StatefulSet controller appends 11 characters to the name, in a label of at most 63. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" (include "fencepost.name" .)) }}
{{- fail "the release name must start with a letter, and have no dot and at most 52 characters" }}
{{- end }}
{{- with .Values }}
{{- if not .image }}
{{- fail "image is not set; build the project's Dockerfile, push it, and set image=NAME:TAG" }}
{{- end }}
{{- if and (gt (int .replicas) 1) (not .state) }}
{{- fail (printf "replicas=%v needs shared state; set state=postgres://USER@HOST/DB" .replicas) }}
{{- end }}
{{- if not (regexMatch "^$|^postgres(ql)?://" .state) }}
{{- fail "state must be a postgres:// URL" }}
{{- end }}
{{- if not (regexMatch "^$|^(postgres(ql)?|s3)://" .store) }}
{{- fail "store must be a postgres:// or s3:// URL; omit it to store records with the state" }}
{{- end }}
{{- if and .archive (not (regexMatch "^postgres.* s3://" (cat (.store | default .state) .archive))) }}
{{- fail "archive must be an s3:// URL, and needs the records in PostgreSQL" }}
{{- end }}
{{- range $name, $url := pick . "state" "store" }}
{{- if regexMatch "://[^?]*:[^?]*@|[?&]password=" $url }}
{{- fail (print $name " contains a password; put it into envSecret, as PGPASSWORD") }}
{{- end }}
{{- end }}
{{- if and (or .tls.admin .tls.keystore) (not .tls.secret) }}
{{- fail "tls.admin and tls.keystore need tls.secret" }}
{{- end }}
{{- range $key, $_ := .podLabels }}
{{- if hasKey (include "fencepost.labels" $ | fromYaml) $key }}
{{- fail (print "podLabels must not have " $key ", by which the chart selects its pods") }}
{{- end }}
{{- end }}
{{- $fixed := include "fencepost.fixed" $ | fromYaml }}
{{- $config := mergeOverwrite (include "fencepost.defaults" $ | fromYaml) .config }}
{{- $hasSasl := get $config "listener.security.protocol.map" | toString | contains "SASL_" }}
{{- range $key, $value := .config }}
{{- if and $value (regexMatch "sasl|scram" $key) (not $hasSasl) }}
{{- fail (print "config has " $key ", but no listener uses SASL; set sasl.enabled.mechanisms") }}
{{- end }}
{{- if or (hasKey $fixed $key) (has $key (list "broker.id" "log.dir" "data.dir")) }}
{{- fail (print "config must not have " $key ", which the chart sets; see values.yaml") }}
{{- end }}
{{- if has (kindOf $value) (list "map" "slice") }}
{{- fail (print "config." $key " must be a single value; with --set, write a key's dots as \\.") }}
{{- end }}
{{- end }}
{{- end }}
