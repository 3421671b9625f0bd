{{- $backup := .Values.backup }}
{{- if ne (empty $backup.target) (empty $backup.secret) }}
{{- fail "set both backup.target (s3://BUCKET/PATH) and backup.secret (a Secret with AWS_* variables), or neither" }}
{{- end }}
{{- if $backup.target }}
{{- $component := list . "backup" }}
{{- $endpoints := list }}
{{- range until (int .Values.members) }}
{{- $endpoints = append $endpoints (printf "%s:8080" (include "ios.host" (list $ .))) }}
{{- end }}
# The archive writer has no state, and two may run at the same time, as during an update.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-backup
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ios.labels" $component | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "ios.selector" $component | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ios.labels" $component | nindent 8 }}
    spec:
      {{- include "ios.pod" . | nindent 6 }}
      {{- with $backup.serviceAccount }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: backup
          {{- include "ios.container" . | nindent 10 }}
          args:
            - backup
            - --follow
            - {{ quote $backup.target }}
            - --keep-for={{ $backup.keepFor }}
            {{- range $backup.recipients }}
            - --recipient={{ . }}
            {{- end }}
          env:
            - { name: IOS_ENDPOINTS, value: {{ join "," $endpoints | quote }} }
            {{- if .Values.tls.enabled }}
            {{- include "ios.certificate" "backup" | nindent 12 }}
            {{- end }}
          envFrom:
            - secretRef: { name: {{ quote $backup.secret }} }
          resources: {{ toJson $backup.resources }}
      {{- if .Values.tls.enabled }}
          volumeMounts:
            - { name: trust, mountPath: /run/ios/trust }
            - { name: backup, mountPath: /run/ios/backup }
      volumes:
        - name: trust
          secret: { secretName: {{ .Release.Name }}-trust, defaultMode: 0440 }
        - name: backup
          secret: { secretName: {{ .Release.Name }}-backup, defaultMode: 0440 }
      {{- end }}
{{- end }}
