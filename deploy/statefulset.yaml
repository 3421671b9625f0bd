# Three members in Kubernetes. A pod that moves keeps its name and its volume, and that is all a member needs to keep: its
# name is looked up again whenever it is connected to. A pod whose volume is lost comes back by itself after ten
# minutes: see "Automatic replacement" in docs/operations.md.
#   kubectl apply -f deploy/statefulset.yaml
# The pods run, and wait until their volumes are formatted. Do that once, and only for a NEW cluster:
#   for id in 0 1 2; do
#     kubectl exec ios-$id -- ios init --id $id --config /etc/ios/ios.toml --data /var/lib/ios/data
#   done
#   kubectl exec -it ios-0 -- ios --config /etc/ios/ios.toml status
apiVersion: v1
kind: ConfigMap
metadata:
  name: ios
data:
  ios.toml: |
    [node]
    replace = "auto"

    [tls]
    # No TLS: whoever reaches a port can read and write all data. docs/security.md shows how to turn it on.
    insecure = true

    [[member]]
    id = 0
    peer = "ios-0.ios:8090"
    client = "ios-0.ios:8080"

    [[member]]
    id = 1
    peer = "ios-1.ios:8090"
    client = "ios-1.ios:8080"

    [[member]]
    id = 2
    peer = "ios-2.ios:8090"
    client = "ios-2.ios:8080"
---
apiVersion: v1
kind: Service
metadata:
  name: ios
spec:
  clusterIP: None
  # Members find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app: ios
  ports:
    - name: client
      port: 8080
    - name: peer
      port: 8090
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ios
spec:
  serviceName: ios
  replicas: 3
  # The first members bootstrap the cluster together, so none waits for another one to be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: ios
  template:
    metadata:
      labels:
        app: ios
    spec:
      terminationGracePeriodSeconds: 30
      securityContext:
        fsGroup: 1000
      containers:
        - name: ios
          image: ios:latest
          command:
            - sh
            - -c
            - >-
              exec ios serve --id "${HOSTNAME##*-}" --config /etc/ios/ios.toml --data /var/lib/ios/data
          # On all addresses of the pod: its own name may be known only later, and `kubectl port-forward` comes by loopback.
          env:
            - name: IOS_LISTEN_CLIENT
              value: 0.0.0.0:8080
            - name: IOS_LISTEN_PEER
              value: 0.0.0.0:8090
          ports:
            - containerPort: 8080
              name: client
            - containerPort: 8090
          # Alive from the start, also while it waits for its cluster or reads gigabytes of state. The other probes
          # only begin after this one.
          startupProbe:
            httpGet:
              path: /livez
              port: client
            periodSeconds: 1
            failureThreshold: 120
          livenessProbe:
            httpGet:
              path: /livez
              port: client
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A rolling update goes on with the next member when this one votes, follows a leader and has caught up.
          readinessProbe:
            httpGet:
              path: /readyz
              port: client
            periodSeconds: 1
            timeoutSeconds: 2
          volumeMounts:
            - name: data
              mountPath: /var/lib/ios
            - name: config
              mountPath: /etc/ios
      volumes:
        - name: config
          configMap:
            name: ios
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ios
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: ios
