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

{{/* Settings are variables of the pod, so a pod keeps its own until an update replaces it. */}}
{{- define "ios.settings" -}}
- { name: IOS_NODE_REPLACE, value: auto }
{{- range $section, $table := .Values.settings }}
{{- range $key, $value := $table }}
{{- $name := printf "IOS_%s_%s" $section $key | upper }}
{{- if eq $name "IOS_NODE_REPLACE" }}
{{- fail "remove settings.node.replace: the chart needs \"auto\", with which an empty volume joins its cluster" }}
{{- end }}
- { name: {{ $name }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }} }
{{- end }}
{{- end }}
{{- if .Values.tls.enabled }}
- { name: IOS_TLS_CERTIFICATE, value: /run/ios/members/member.crt }
- { name: IOS_TLS_KEY, value: /run/ios/members/member.key }
- { name: IOS_TLS_CLIENT_CA, value: /run/ios/trust/ca.crt }
- { name: IOS_TLS_PEER_CERTIFICATE, value: /run/ios/members/peer.crt }
- { name: IOS_TLS_PEER_KEY, value: /run/ios/members/peer.key }
- { name: IOS_TLS_PEER_CA, value: /run/ios/trust/peer-ca.crt }
- { name: IOS_TLS_REVOKED, value: /run/ios/trust/revoked.crl }
{{- else }}
- { name: IOS_TLS_INSECURE, value: "true" }
{{- end }}
{{- end }}

{{- define "ios.toml" -}}
# The settings are in the variables of the pods.
{{- range $id := until (int .Values.members) }}
[[member]]
id = {{ . }}
{{- range $key, $values := dict "zone" $.Values.zones "role" $.Values.roles }}
{{- if $values }}
{{- if ge $id (len $values) }}
{{- fail (printf "%ss has no entry for the member %d: give one for each member, or none" $key $id) }}
{{- end }}
{{ $key }} = {{ index $values $id | quote }}
{{- end }}
{{- end }}
peer = "{{ include "ios.host" (list $ .) }}:8090"
client = "{{ include "ios.host" (list $ .) }}:8080"
{{- end }}
{{- end }}

{{/* The number of members before this upgrade. `helm template` cannot look it up, and sees no change. */}}
{{- define "ios.installed" -}}
{{ lookup "v1" "ConfigMap" .Release.Namespace .Release.Name | dig "data" "members" .Values.members }}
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
