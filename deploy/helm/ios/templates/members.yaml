{{- $name := .Release.Name }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" $name) }}
{{- fail "the release names Services and pods: begin with a letter, and use at most 45 letters, digits and hyphens" }}
{{- end }}
{{- $member := list . "member" }}
{{- $secrets := .Values.tls.enabled | ternary (list "trust" "members" "root") list }}
# The pods depend on the number of members only through this file, so changing that number restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ios.labels" $member | nindent 4 }}
data:
  members: {{ quote .Values.members }}
  ios.toml: | {{- include "ios.toml" . | nindent 4 }}
---
# For clients: the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ios.labels" (list . "client") | nindent 4 }}
spec:
  selector: {{- include "ios.selector" $member | nindent 4 }}
  ports:
    - { name: client, port: 8080 }
---
# A DNS name for each member. Members must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-members
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ios.labels" $member | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "ios.selector" $member | nindent 4 }}
  ports:
    - { name: metrics, port: 8070 }
    - { name: client, port: 8080 }
    - { name: peer, port: 8090 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ios.labels" $member | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "ios.selector" $member | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ios.labels" $member | nindent 4 }}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ .Values.members }}
  # No member is ready without a quorum, so none may wait for another.
  podManagementPolicy: Parallel
  # An update waits this long between pods, because DNS caches keep the address of the old pod.
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "ios.selector" $member | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ios.labels" $member | nindent 8 }}
    spec:
      {{- include "ios.pod" . | nindent 6 }}
      # A member gives up its graceful shutdown after 20 s. The sleep before it counts too.
      terminationGracePeriodSeconds: 35
      {{- $selector := dict "matchLabels" (include "ios.selector" $member | fromYaml) }}
      {{- $term := dict "topologyKey" .Values.antiAffinity.topologyKey "labelSelector" $selector }}
      affinity:
        podAntiAffinity:
          {{- if .Values.antiAffinity.required }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $term }}
          {{- end }}
      containers:
        - name: ios
          {{- include "ios.container" . | nindent 10 }}
          # Nothing in this chart formats a volume. A hook or an init container would do so again after the loss of all
          # volumes, and clients would get an empty cluster that looks healthy.
          args: [serve]
          env:
            - name: IOS_ID
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            # Listen on all addresses, because the pod's own name may not resolve yet, and `kubectl port-forward`
            # connects through loopback.
            - { name: IOS_LISTEN_CLIENT, value: "0.0.0.0:8080" }
            - { name: IOS_LISTEN_PEER, value: "0.0.0.0:8090" }
            {{- include "ios.settings" . | nindent 12 }}
            {{- if .Values.tls.enabled }}
            # For `kubectl exec`, and for a member that has lost its volume and asks the others.
            {{- include "ios.certificate" "root" | nindent 12 }}
            {{- end }}
          {{- with .Values.restore.secret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          ports:
            - { name: metrics, containerPort: 8070 }
            - { name: client, containerPort: 8080 }
            - { name: peer, containerPort: 8090 }
          # A member is alive also while it waits for its cluster or reads its state, so it needs no startup probe.
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A rolling update continues when this member votes, follows a leader and has caught up.
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
          # The member serves until the Service sends it no more new connections.
          lifecycle:
            preStop:
              sleep: { seconds: 5 }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/ios }
            - { name: config, mountPath: /etc/ios }
            {{- range $secrets }}
            - { name: {{ . }}, mountPath: /run/ios/{{ . }} }
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        {{- range $secrets }}
        - name: {{ . }}
          secret: { secretName: {{ $name }}-{{ . }}, defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
