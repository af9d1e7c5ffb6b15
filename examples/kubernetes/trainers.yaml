# Eight trainers, which end when the run has finished. Their pods wait until the secret with the join string exists.
# Change the number at any time:
#   kubectl patch job trainer --patch '{"spec": {"parallelism": 12}}'
apiVersion: batch/v1
kind: Job
metadata:
  name: trainer
spec:
  parallelism: 8  # without `completions`, no pod is started after one has succeeded, so one that leaves must not have status 0
  backoffLimit: 10000  # a preempted pod counts as a failure
  podReplacementPolicy: TerminatingOrFailed  # a new pod starts while the old one saves
  template:
    metadata:
      labels: {app: trainer}
    spec:
      restartPolicy: Never  # pccl-run starts the program again
      terminationGracePeriodSeconds: 150  # for the end of an outer step, and for a newcomer that needs the state
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000}
      containers:
        - name: trainer
          image: registry.example/my-trainer:1  # an image that is built from pccl, with your program
          command: [pccl-run, --grace, 2m, python, /app/train.py]
          args: [--checkpoint, /checkpoints/model.pccl, --resume]
          env:
            - {name: PCCL_MASTER, valueFrom: {secretKeyRef: {name: pccl-join, key: token}}}
            - name: PCCL_JOB_ID  # a later pod of this job then loads the autosave of a finished training
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']"}}
          ports: [{name: peers, containerPort: 48149}]
          readinessProbe:  # the trainer has the run's state
            exec: {command: [sh, -c, 'cat "${TMPDIR:-/tmp}"/pccl-run-*/leave.joined || cat /dev/shm/pccl-run-*/leave.joined']}
          volumeMounts: [{name: shared-memory, mountPath: /dev/shm}, {name: checkpoints, mountPath: /checkpoints}]
      volumes:
        - name: shared-memory
          emptyDir: {medium: Memory, sizeLimit: 2Gi}
        - name: checkpoints
          persistentVolumeClaim: {claimName: checkpoints}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: checkpoints
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 100Gi}
---
# A drain of nodes leaves a trainer with the state.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: trainer
spec:
  minAvailable: 1
  selector:
    matchLabels: {app: trainer}
