# The master of one run. Its journal and keys are on a volume, so the run continues when the pod is moved.
apiVersion: v1
kind: Service
metadata:
  name: pccl-master
spec:
  selector: {app: pccl-master}
  ports: [{name: peers, port: 48148}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pccl-master
spec:
  serviceName: pccl-master
  replicas: 1
  selector:
    matchLabels: {app: pccl-master}
  template:
    metadata:
      labels: {app: pccl-master}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch}
      containers:
        - name: master
          image: registry.example/pccl:2.8.0
          command: [pccl-master, --advertise, pccl-master, --journal, /run-state/journal, --token-file, /run-state/token, --http, "127.0.0.1:48180"]
          ports: [{name: peers, containerPort: 48148}]
          readinessProbe:
            exec: {command: [curl, --silent, --max-time, "3", "http://127.0.0.1:48180/healthz"]}
            timeoutSeconds: 5
          livenessProbe:
            exec: {command: [curl, --silent, --max-time, "3", "http://127.0.0.1:48180/healthz"]}
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          volumeMounts: [{name: run-state, mountPath: /run-state}]
  volumeClaimTemplates:
    - metadata: {name: run-state}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Mi}
