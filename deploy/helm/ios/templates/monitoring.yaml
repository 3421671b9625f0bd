{{- $labels := include "ios.labels" (list . "monitoring") | fromYaml }}
{{- $labels = merge $labels (.Values.monitoring.labels | default dict) }}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "ios.selector" (list . "member") | nindent 6 }}
  endpoints:
    - port: metrics
      relabelings:
        # The alerts compare the members of one job, so each cluster needs its own.
        - { targetLabel: job, replacement: "{{ .Release.Namespace }}/{{ .Release.Name }}" }
        # The address changes with each new pod, which would hide restarts.
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- toYaml $labels | nindent 4 }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-dashboard
  namespace: {{ quote .Release.Namespace }}
  labels: {{- toYaml (merge $labels (dict "grafana_dashboard" "1")) | nindent 4 }}
data:
  ios.json: | {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
