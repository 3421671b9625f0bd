# A sweep of a million seeds over a hundred pods. docs/testing/simulator.md says how it works and how the reports are
# merged. The image holds the binary `sim` and a shell; the PersistentVolumeClaim is a volume that many pods can write
# to.
apiVersion: batch/v1
kind: Job
metadata:
  name: ios-sweep
spec:
  completions: 100
  parallelism: 100
  completionMode: Indexed
  backoffLimitPerIndex: 5
  podFailurePolicy:
    rules:
      # Exit code 1 means that a property was violated. The failure is saved with the report, and a retry of the shard
      # would only find it again.
      - action: FailIndex
        onExitCodes:
          containerName: sim
          operator: In
          values: [1, 2]
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: sim
          image: ios-sim:latest
          command:
            - sh
            - -c
            - >-
              sim --seeds 0..1000000 --shard "$JOB_COMPLETION_INDEX/100"
              --resume "/sweep/done-$JOB_COMPLETION_INDEX.jsonl"
              --out /sweep/failing --json > "/sweep/report-$JOB_COMPLETION_INDEX.json"
          resources:
            requests:
              cpu: "1"
              memory: 256Mi
            limits:
              memory: 1Gi
          volumeMounts:
            - name: sweep
              mountPath: /sweep
      volumes:
        - name: sweep
          persistentVolumeClaim:
            claimName: ios-sweep
