{{/* These take a list: the context, and the component. */}}
{{- define "ios.selector" -}}
app.kubernetes.io/name: ios
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "ios.labels" -}}
{{ include "ios.selector" . }}
app.kubernetes.io/version: {{ (first .).Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* Takes the context and a member's id. The search path of a pod adds the domain of the cluster. */}}
{{- define "ios.host" -}}
{{ $release := (first .).Release -}}
{{ $release.Name }}-{{ last . }}.{{ $release.Name }}-members.{{ $release.Namespace }}.svc
{{- end }}

{{- define "ios.settings" -}}
{{ range $key, $value := . }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}

{{- define "ios.toml" -}}
{{ $settings := .Values.settings | default dict -}}
{{ if hasKey ($settings.node | default dict) "replace" -}}
{{ fail "remove settings.node.replace: the chart needs \"auto\", with which an empty volume joins its cluster" -}}
{{ end -}}
[node]
replace = "auto"
{{- include "ios.settings" $settings.node }}
{{- range $name, $table := omit $settings "node" }}

[{{ $name }}]
{{- include "ios.settings" $table }}
{{- end }}

[tls]
{{- if .Values.tls.enabled }}
certificate = "/run/ios/n{id}/member.crt"
key = "/run/ios/n{id}/member.key"
client_ca = "/run/ios/trust/ca.crt"
peer_certificate = "/run/ios/n{id}/peer.crt"
peer_key = "/run/ios/n{id}/peer.key"
peer_ca = "/run/ios/trust/peer-ca.crt"
admitted = "/run/ios/trust/admitted"
revoked = "/run/ios/trust/revoked.crl"
{{- else }}
insecure = true
{{- end }}
{{- range until (int .Values.members) }}

[[member]]
id = {{ . }}
peer = "{{ include "ios.host" (list $ .) }}:8090"
client = "{{ include "ios.host" (list $ .) }}:8080"
{{- end }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "ios.pod" -}}
automountServiceAccountToken: false
# A Service called ios-node would become variables that look like settings of Ios.
enableServiceLinks: false
{{- $context := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- $_ := set $context "fsGroupChangePolicy" "OnRootMismatch" }}
securityContext: {{ toJson (mergeOverwrite $context (.Values.podSecurityContext | default dict)) }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "ios.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The variables of a client. Takes the name of its user. */}}
{{- define "ios.certificate" -}}
- { name: IOS_CACERT, value: /run/ios/trust/ca.crt }
- { name: IOS_CERT, value: /run/ios/{{ . }}/tls.crt }
- { name: IOS_CERT_KEY, value: /run/ios/{{ . }}/tls.key }
{{- end }}
