{{- if .Values.networkPolicy.enabled }}
{{- $members := include "ios.selector" (list . "member") | fromYaml }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ios.labels" (list . "member") | nindent 4 }}
spec:
  podSelector: { matchLabels: {{ toJson $members }} }
  policyTypes: [Ingress]
  ingress:
    - ports: [port: 8090]
      from:
        - podSelector: { matchLabels: {{ toJson $members }} }
    # Members, the backup and the job before an upgrade are clients too.
    - ports: [port: 8080]
      from:
        - podSelector: { matchLabels: {{ omit $members "app.kubernetes.io/component" | toJson }} }
    - ports: [port: 8080]
      from: {{ toJson .Values.networkPolicy.clients }}
    - ports: [port: 8070]
      from: {{ toJson .Values.networkPolicy.metrics }}
{{- end }}
