# Eight trainers. Their pods wait until the secret with the join string exists. Change the number at any time:
#   kubectl scale statefulset trainer --replicas 12
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: trainer
spec:
  serviceName: trainer
  replicas: 8
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: trainer}
  template:
    metadata:
      labels: {app: trainer}
    spec:
      terminationGracePeriodSeconds: 150  # for the end of an outer step
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000}
      containers:
        - name: trainer
          image: registry.example/my-trainer:1  # an image that is built from pccl, with your program
          command: [pccl-run, --grace, 2m, python, /app/train.py]
          env: [{name: PCCL_MASTER, valueFrom: {secretKeyRef: {name: pccl-join, key: token}}}]
          ports: [{name: peers, containerPort: 48149}]
          readinessProbe:
            tcpSocket: {port: peers}
          volumeMounts: [{name: shared-memory, mountPath: /dev/shm}]
      volumes:
        - name: shared-memory
          emptyDir: {medium: Memory, sizeLimit: 2Gi}
