# A cluster of three nodes. It needs the Secrets pinion-password and pinion-nodes-tls, and the image of
# the Dockerfile. See docs/operating/containers.md.
---
# Gives each pod a stable name, such as pinion-0.pinion.
apiVersion: v1
kind: Service
metadata:
  name: pinion
  labels:
    app.kubernetes.io/name: pinion
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: pinion
  ports:
    - name: peer
      port: 7400
    - name: admin
      port: 9477
---
# Sends clients to the ready pods. Any node answers for any key.
apiVersion: v1
kind: Service
metadata:
  name: pinion-client
  labels:
    app.kubernetes.io/name: pinion
spec:
  selector:
    app.kubernetes.io/name: pinion
  ports:
    - name: client
      port: 6379
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pinion
  labels:
    app.kubernetes.io/name: pinion
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: pinion
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pinion
  labels:
    app.kubernetes.io/name: pinion
spec:
  serviceName: pinion
  replicas: 3
  # The first start waits for all three nodes, and a later one for a majority.
  podManagementPolicy: Parallel
  # Gives a restarted node time to catch up before the next one stops.
  minReadySeconds: 30
  selector:
    matchLabels:
      app.kubernetes.io/name: pinion
  template:
    metadata:
      labels:
        app.kubernetes.io/name: pinion
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        # If this profile forbids io_uring, the server uses epoll.
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: pinion
      containers:
        - name: pinion
          image: pinion:0.4.0
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          args:
            - --data-dir=/var/lib/pinion/data
            - --bind=0.0.0.0
            - --requirepass-file=/etc/pinion/password/password
            - --cluster-name=pinion
            - --groups=32
            - --nodes=pinion-0.pinion:7400,pinion-1.pinion:7400,pinion-2.pinion:7400
            - --node=$(POD_NAME).pinion:7400
            - --nodes-tls-cert-file=/etc/pinion/nodes-tls/tls.crt
            - --nodes-tls-key-file=/etc/pinion/nodes-tls/tls.key
            - --nodes-tls-ca-cert-file=/etc/pinion/nodes-tls/ca.crt
            - --admin-bind=0.0.0.0
            - --admin-port=9477
            - --admin-exposed=yes
          ports:
            - name: client
              containerPort: 6379
            # Each further core uses the next port.
            - name: peer
              containerPort: 7400
            - name: admin
              containerPort: 9477
          # The admin port answers only after the node has found the others and replayed its log.
          startupProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 5
            timeoutSeconds: 5
          # The server runs one core per CPU of the limit, and takes 40% of the memory as its budget.
          resources:
            requests:
              cpu: "2"
              memory: 4Gi
            limits:
              cpu: "2"
              memory: 4Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/pinion
            - name: password
              mountPath: /etc/pinion/password
              readOnly: true
            - name: nodes-tls
              mountPath: /etc/pinion/nodes-tls
              readOnly: true
      volumes:
        - name: password
          secret:
            secretName: pinion-password
            # 0440
            defaultMode: 288
        - name: nodes-tls
          secret:
            secretName: pinion-nodes-tls
            defaultMode: 288
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 50Gi
