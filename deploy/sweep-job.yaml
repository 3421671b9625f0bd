# A sweep of a million seeds in a hundred shards. docs/testing/simulator.md says how to run it.
# Index 0 waits for the reports of the shards and merges them, and each other index runs one shard. So the Job
# completes only if every seed has run and passed. It needs Kubernetes 1.30, and a PersistentVolumeClaim `ios-sweep`
# that all pods can write to.
apiVersion: batch/v1
kind: Job
metadata:
  name: ios-sweep
spec:
  completionMode: Indexed
  # One more than SHARDS.
  completions: 101
  # At least 2, because index 0 runs all the time.
  parallelism: 101
  backoffLimitPerIndex: 5
  podFailurePolicy:
    rules:
      # An evicted or preempted pod is replaced any number of times. The new pod continues from the shard's report.
      - action: Ignore
        onPodConditions:
          - { type: DisruptionTarget, status: "True" }
      # A seed has failed (1), or seeds are undecided or missing from the merge (3). A retry would only repeat that.
      - action: FailIndex
        onExitCodes: { containerName: sim, operator: In, values: [1, 3] }
      # An option is wrong, or the volume is unusable.
      - action: FailJob
        onExitCodes: { containerName: sim, operator: In, values: [2] }
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 10
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: sim
          image: ios-sim:latest
          imagePullPolicy: IfNotPresent
          env:
            - { name: SEEDS, value: 0..1000000 }
            - { name: SHARDS, value: "100" }
            # Further options of `sim`, such as `--profile service` or `--scenario /sweep/mine.ios`.
            - { name: OPTIONS, value: "" }
            # The merge gives up if no shard makes progress for this long.
            - { name: PATIENCE, value: 30m }
            # Names the directory of this Job on the volume, so that it never uses the reports of an earlier one.
            - name: JOB_UID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']" } }
          # With `exec`, SIGTERM reaches `sim`. The limit --seed-memory is below that of the container, because the
          # kernel would kill the whole container, and the seed would stay unknown.
          command:
            - sh
            - -euc
            - |
              directory=/sweep/$JOB_UID
              if [ "$JOB_COMPLETION_INDEX" = 0 ]; then
                  exec sim merge --wait "$PATIENCE" "$directory/reports" >"$directory.json"
              fi
              shard=$((JOB_COMPLETION_INDEX - 1))
              exec sim --seeds "$SEEDS" --shard "$shard/$SHARDS" --jobs 1 --seed-memory 768MiB $OPTIONS \
                  --resume "$directory/reports/$shard.json" --out "$directory/failing"
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: { cpu: "1", memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: sweep, mountPath: /sweep }
      volumes:
        - name: sweep
          persistentVolumeClaim: { claimName: ios-sweep }
