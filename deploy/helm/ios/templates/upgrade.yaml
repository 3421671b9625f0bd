{{- $name := .Release.Name }}
{{- $component := list . "upgrade" }}
{{- $old := include "ios.installed" . | int }}
{{- $new := int .Values.members }}
{{- $secrets := and .Values.tls.enabled (ne $old $new) | ternary (list "trust" "root") list }}
{{- /* The limits of a member decide whether its settings fit, but a check needs no such room. */}}
{{- $limits := .Values.resources | default dict | dig "limits" dict }}
{{- $resources := dict "requests" (dict "cpu" "50m" "memory" "32Mi") "limits" $limits }}
# If this job fails, Helm changes nothing else. Kubernetes gives a new template to every pod that is deleted, so one bad
# template and one deleted pod would stop two members.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-upgrade
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ios.labels" $component | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Below the timeout of Helm, so that no member is removed after Helm has given up.
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {{- include "ios.labels" $component | nindent 8 }}
      annotations:
        ios.toml: {{ include "ios.toml" . | quote }}
    spec:
      {{- include "ios.pod" . | nindent 6 }}
      restartPolicy: Never
      {{ eq $old $new | ternary "containers" "initContainers" }}:
        # This needs no quorum, so an upgrade can repair a cluster that is down.
        - name: check
          {{- include "ios.container" . | nindent 10 }}
          args: [config, check]
          env: {{- include "ios.settings" . | nindent 12 }}
          resources: {{ toJson $resources }}
          volumeMounts:
            - { name: config, mountPath: /etc/ios }
      {{- if ne $old $new }}
      containers:
        - name: resize
          {{- include "ios.container" . | nindent 10 }}
          {{- if lt $old $new }}
          args: [member, reserve, {{ range untilStep $old $new 1 }}"{{ . }}", {{ end }}--promote,
                 {{- with .Values.roles }}
                 {{- $roles := slice . $old $new | uniq }}
                 {{- if gt (len $roles) 1 }}
                 {{- fail "the new members have different roles: add those of one role in each upgrade" }}
                 {{- end }} --role={{ first $roles }},
                 {{- end }}
                 "--peer={{ include "ios.host" (list . "{id}") }}:8090"]
          {{- else }}
          args: [member, remove{{ range untilStep $new $old 1 }}, "{{ . }}"{{ end }}]
          {{- end }}
          env:
            - { name: IOS_TIMEOUT, value: 1m }
            {{- if $secrets }}
            {{- include "ios.certificate" "root" | nindent 12 }}
            {{- end }}
          resources: {{ toJson $resources }}
          volumeMounts:
            - { name: installed, mountPath: /etc/ios }
            {{- range $secrets }}
            - { name: {{ . }}, mountPath: /run/ios/{{ . }} }
            {{- end }}
      {{- end }}
      volumes:
        - name: config
          downwardAPI:
            items:
              - { path: ios.toml, fieldRef: { fieldPath: "metadata.annotations['ios.toml']" } }
        {{- if ne $old $new }}
        - name: installed
          configMap: { name: {{ $name }} }
        {{- end }}
        {{- range $secrets }}
        - name: {{ . }}
          secret: { secretName: {{ $name }}-{{ . }}, defaultMode: 0440 }
        {{- end }}
